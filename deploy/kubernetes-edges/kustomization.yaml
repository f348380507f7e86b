# The cluster of ../kubernetes, with edges in front of it. docs/operate/edges.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  - edges.yaml
patches:
  - path: homes.yaml
