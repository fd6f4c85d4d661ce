# The values that are marked as fixed cannot change after the installation.

image:
  repository: ottla
  # Default: the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The chart uses imageRegistry, which replaces the host in image.repository, imagePullSecrets, and storageClass or defaultStorageClass.
global: {}

# Fixed. The name of the resources, called NAME below. Default: derived from the name of the release.
fullnameOverride: ""
# Labels of all resources and pods, except for the volumes.
commonLabels: {}

# Number of brokers. New ones are filled, and an upgrade first moves all replicas off those that it removes.
brokers: 3

# Whether a Job checks the values, and whether an upgrade that restarts ready pods requires a healthy cluster. Disable it only to repair a cluster.
preUpgradeChecks: true

controllers:
  # 1, 3 or 5. Fixed, unless the quorum is dynamic. Default: 3, or 1 with fewer than three brokers.
  count: null
  # Fixed. Whether an upgrade can change the count. A dynamic quorum cannot be restored after a majority of its volumes is lost.
  dynamic: false
  # Fixed. Whether the controllers have their own pods. Otherwise, the first brokers are also controllers.
  dedicated: false
  # The following values apply to dedicated controllers.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  storageSize: 5Gi
  # Default: the values of the brokers.
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Fixed. Default: derived from the namespace and the name of the release.
clusterId: ""
clusterDomain: cluster.local

# Settings of server.properties, such as log.retention.hours: 24. A change restarts the pods one by one.
config: {}
# Additional variables of the nodes, such as the credentials of tiered storage.
env: []
envFrom: []
# Additional files of the nodes, such as a certificate authority or the keys of tiered storage. The Job that checks the values mounts them too.
extraVolumes: []
extraVolumeMounts: []
# Additional containers in the pods of the nodes.
sidecars: []

# Each installation, upgrade and rollback creates those of these topics that do not exist. It neither changes nor deletes a topic.
#   - {name: orders, partitions: 6, replicationFactor: 3, config: {retention.ms: 7d}}
topics: []

# Fixed. README.md describes how to enlarge a volume.
storage:
  size: 20Gi
  # Default: the class in `global`, or else the default StorageClass.
  className: ""
  # Number of volumes of each broker. Each has the size above, and is a log directory.
  volumes: 1
  # Stores the data in an emptyDir, which is lost with its pod. For tests.
  ephemeral: false

# The page cache counts towards a memory limit, so a low limit makes consumers read from the disk.
# Searches in the console can add up to 512 MiB; see ottla.console.memory.bytes in docs/operating/console-limits.md.
resources:
  requests: {cpu: 100m, memory: 256Mi}

tls:
  # Fixed. Encrypts all connections, and authenticates the nodes with the certificate.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. Default: NAME-tls. README.md lists the requirements for the certificate.
  secretName: ""
  # Subject of the certificate. Default: CN=NAME,O=NAMESPACE.
  subject: ""
  # Makes cert-manager issue the certificate, for example {kind: Issuer, name: ca}. Everyone who can use this issuer can become a super user.
  issuerRef: {}

auth:
  # Clients log in with SCRAM, and need ACLs. Requires either tls.enabled or nodePasswordSecret. Fixed without tls.enabled.
  enabled: false
  # Without TLS, the password with which the nodes log in to each other, for example {name: nodes, key: password}.
  nodePasswordSecret: {}
  # With jwksUrl, clients can also log in with OAUTHBEARER. The subject of a token is the name of its user, which needs no passwordSecret.
  oauth:
    jwksUrl: ""
    issuer: ""
    audience: ""
  # Each installation and upgrade sets these passwords and adds these ACLs. It removes neither users nor ACLs.
  #   - name: app
  #     passwordSecret: {name: app, key: password}
  #     allow: ["produce topic:orders", "consume topic:orders group:billing"]
  #   - {name: admin, passwordSecret: {name: admin, key: password}, superUser: true}
  users: []

# Access from outside the Kubernetes cluster, with one Service for each broker and one for the first connection.
external:
  # None, NodePort or LoadBalancer.
  type: None
  # The host name that a broker advertises, in which {id} stands for its id. Default for NodePort: the IP address of its Kubernetes node.
  host: ""
  # With NodePort, the port of the bootstrap Service. Broker N uses this port plus 1 plus N.
  nodePort: 30092
  # With LoadBalancer, the address ranges of the clients. Required without auth.enabled.
  loadBalancerSourceRanges: []
  # A Secret with tls.crt and tls.key for the external clients, for example from a public authority. Default: the certificate of the nodes.
  tlsSecretName: ""
  # Annotations of the Services. {id} stands for the id of the broker, or for "bootstrap".
  annotations: {}

rack:
  # Sets broker.rack to a label of the Kubernetes node, and spreads the pods by it. Creates a ClusterRole that can get nodes.
  enabled: false
  label: topology.kubernetes.io/zone

tiered:
  # Tiered storage is a preview. For example s3://bucket/prefix. The credentials come from env, envFrom or the service account.
  url: ""

balancing:
  # Kinds of automatic balancing: new-brokers, dead-brokers, disks, racks, leaders, load. Each upgrade sets it again.
  automatic: [new-brokers]

console:
  enabled: true
  ingress:
    # Creates an Ingress if it is set. Without auth.enabled, everyone who reaches it can read records.
    host: ""
    className: ""
    tlsSecretName: ""
    annotations: {}
  # Address ranges of the Ingress controller, whose X-Forwarded headers the console believes.
  trustedProxies: []

monitoring:
  # A ServiceMonitor and a PrometheusRule for the Prometheus Operator, and a ConfigMap with the dashboard for Grafana.
  enabled: false
  labels: {}

networkPolicy:
  # Admits only the pods of this release to the ports for replication (9091) and for the controllers (9090).
  enabled: false
  # The peers that can reach the ports for clients, the console and the metrics, as in the field "from" of a NetworkPolicy. An empty list admits all.
  clients: []
  console: []
  metrics: []

# The pods of the Jobs that run before and after an upgrade. With a service mesh, disable its sidecar here.
# Also repeat the labels and annotations that give the nodes their credentials.
hooks:
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}

serviceAccount:
  create: true
  # Default: NAME.
  name: ""
  annotations: {}

podAnnotations: {}
podLabels: {}
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# "preferred" or "required": whether the pods must run on different Kubernetes nodes.
antiAffinity: preferred
# A podAntiAffinity in this value replaces antiAffinity.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
terminationGracePeriodSeconds: 120
# With the type OnDelete, an upgrade restarts no pod.
updateStrategy: {type: RollingUpdate}
