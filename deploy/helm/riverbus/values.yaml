# docs/operate/helm.md is the guide, and docs/reference/kubernetes.md has the details.
# NAME is the release's name, with "-riverbus" added unless it contains "riverbus".

image: riverbus # built from deploy/Dockerfile, with its registry and tag
imagePullPolicy: IfNotPresent
imagePullSecrets: [] # [{name: registry}]

fullnameOverride: "" # NAME. A later change makes a new, empty cluster.
commonLabels: {} # for all objects and pods
clusterDomain: cluster.local
openShift: auto # true leaves the user and group ids to the platform; auto asks the API server
ipFamilies: [] # of all Services. A cluster with only IPv6 needs [IPv6].
ipFamilyPolicy: "" # PreferDualStack or RequireDualStack for both families
extraObjects: [] # more manifests, which may use templates

serviceAccount:
  create: false
  name: "" # default: NAME if it is created, else the namespace's default
  annotations: {}
  automountToken: false # Riverbus needs none, but a sidecar may

nodes:
  replicas: 3 # remove the members before you lower it
  founders: 3 # the nodes that start the cluster; the others join. Don't change it after the installation.
  machines: 3 # the nodes must be spread over at least so many; 1 for a test cluster on one machine
  workers: auto # processes that serve a node's clients: auto, or 0 to 64
  leaseReads: auto # node.lease_reads: true, false, or auto to leave it to riverbus.toml, where it is off by default
  retained: auto # limits.retained: a size, or auto for as much as fits the memory limit (1GiB if there is none)
  secretName: "" # has secret, admin-token, operator-token and riverbus.toml; default: NAME
  storage: # Kubernetes refuses a later change
    size: 10Gi
    className: "" # default: that of the Kubernetes cluster
    annotations: {}
  resources:
    requests: {cpu: 500m, memory: 4Gi}
    limits: {memory: 4Gi}
  service:
    type: ClusterIP # LoadBalancer or NodePort publishes publicPorts
    publicPorts: [] # http (browsers), resp (Redis clients) or both; default: http
    annotations: {}
    labels: {}
    nodePorts: {} # {http: 30601}
    # port: 443 # the number of a single public port
    # Also, as in a Service: externalTrafficPolicy, internalTrafficPolicy, trafficDistribution, sessionAffinity,
    # loadBalancerClass, loadBalancerIP and loadBalancerSourceRanges.
  stopDelaySeconds: 10 # a deleted pod serves so long, until balancers have dropped it
  leaveSeconds: 280 # node.leave. The grace period follows these two.
  minReadySeconds: 5
  updateStrategy: {}
  annotations: {} # of the StatefulSet
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  env: [] # more settings: [{name: RIVERBUS_LOG_LEVEL, value: debug}]
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  topologySpreadConstraints: [] # these replace the chart's, and `machines`
  # Also, as in a pod: schedulerName, runtimeClassName, dnsPolicy, dnsConfig and hostAliases.
  envFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  sidecars: []
  # The fields of these five override the chart's, and null removes one.
  podSecurityContext: {} # {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
  securityContext: {}
  startupProbe: {}
  livenessProbe: {}
  readinessProbe: {}

edges: # they also take the nodes' values from `service` on, except for leaveSeconds and startupProbe
  enabled: false
  replicas: 2 # null leaves the number to an autoscaler of your own
  autoscaling: {enabled: false, minReplicas: 2, maxReplicas: 10} # also metrics and behavior; default: 80 % of the CPU request
  stopDelaySeconds: 10
  graceSeconds: 90 # from SIGTERM to SIGKILL; keep it above node.leave, 1 min
  secretName: "" # has secret, and without tls.enabled also ca.pem; default: NAME-edge
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi}
  service: {type: ClusterIP, annotations: {}}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  env: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

tls:
  enabled: false # on every port. Without it, only the edges' links have TLS, by the Secret NAME-gateway-tls.
  http: true # false leaves the browsers' port without TLS, for an ingress that needs that
  nodesSecretName: "" # has tls.crt, tls.key and ca.crt; default: NAME-tls
  edgesSecretName: "" # the same; default: NAME-edge-tls
  issuerRef: {} # lets cert-manager write both Secrets: {name: my-ca, kind: ClusterIssuer}
  extraNames: [] # for those certificates, such as a balancer's

httpRoute: # of the Gateway API: to the browsers' port of the edges, or of the nodes if there are no edges
  enabled: false
  parentRefs: [] # [{name: public, namespace: gateways}]
  hostnames: []
  path: /
  requestTimeout: 0s # no limit, which event streams need; "" for a Gateway that refuses timeouts
  filters: []
  proxies: [] # http.proxies: the networks that the Gateway connects from
  caConfigMapName: "" # with TLS on the browsers' port: has the pods' ca.crt; default: NAME-ca
  annotations: {}

ingress: # to the same port
  enabled: false
  controller: haproxy # whose annotations to write: haproxy (haproxy.org), nginx (the retired ingress-nginx) or other (none)
  className: "" # default: that of the Kubernetes cluster
  host: ""
  tlsSecretName: "" # a public certificate for the host
  proxies: [] # http.proxies: the networks that the controller connects from
  annotations: {} # these override the chart's

monitoring: # needs the Prometheus Operator
  enabled: false
  alerts: true
  interval: 30s
  labels: {} # by which your Prometheus selects monitors and rules

networkPolicy: # opens the ports for peers and edges only to those. Each list is the `from` of a rule.
  enabled: false
  httpFrom: [] # default: anywhere
  respFrom: [] # default: this namespace
  adminFrom: [] # default: this namespace. Name your Prometheus here.

backup:
  enabled: false
  schedule: 10 3 * * *
  timeZone: Etc/UTC
  keep: 14 # how many; a volume needs room for one more
  claimName: "" # a PersistentVolumeClaim that you create, one for each release; default: NAME-backups
  to: "" # s3://BUCKET/PREFIX, instead of that claim
  endpoint: "" # the URL of an S3-compatible service; default: Amazon S3
  region: ""
  addressing: "" # path or virtual; default: automatic
  credentials: key # or temporary: the Secret also has session-token; or role: that of serviceAccount, without a key
  encrypted: false
  secretName: "" # has access-key and secret-key for a bucket, and passphrase if encrypted; default: NAME-backup
  deadlineSeconds: 21600
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Also, as for nodes: podAnnotations, podLabels, nodeSelector, tolerations, affinity and priorityClassName.

outbox: # relays for the outbox in your application's database
  enabled: false
  app: "" # the id of the app whose browsers get the events, unless that has no prefix
  name: "" # renames the outbox, which at first has the name of its database
  user: "" # at the bus; default: default
  secretName: "" # has database-url, and that user's password. It is mounted at /outbox. Default: NAME-outbox
  replicas: 2 # one works, and the others stand by
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Also, as for nodes: podAnnotations, podLabels, nodeSelector, tolerations, affinity, priorityClassName, sidecars,
  # podSecurityContext and securityContext.

restore:
  file: "" # for a new installation: a file in backup.claimName or backup.to, or latest
  cluster: "" # for latest, if several clusters have backups there: the id of one
