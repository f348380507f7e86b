# Draining machines may stop only one node at a time: two of three are a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: riverbus
  labels: {app.kubernetes.io/name: riverbus}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: riverbus}
