# The values that are marked as fixed cannot change after the installation.

image:
  repository: ottla
  # Default: the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Number of brokers. New ones are filled, and an upgrade first moves all replicas off those that it removes.
brokers: 3

# Whether an upgrade checks `config`, requires a healthy cluster, and drains the brokers that it removes. Disable it only to repair a cluster.
preUpgradeChecks: true

controllers:
  # 1, 3 or 5. Fixed, unless the quorum is dynamic. Default: 3, or 1 with fewer than three brokers.
  count: null
  # Fixed. Whether an upgrade can change the count. A dynamic quorum cannot be restored after a majority of its volumes is lost.
  dynamic: false
  # Fixed. Whether the controllers have their own pods. Otherwise, the first brokers are also controllers.
  dedicated: false
  # These two apply to dedicated controllers.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  storageSize: 5Gi

# Fixed. Default: derived from the namespace and the name of the release.
clusterId: ""
clusterDomain: cluster.local

# Settings of server.properties, such as log.retention.hours: 24. A change restarts the pods one by one.
config: {}
# Additional variables of the nodes, such as the credentials of tiered storage.
env: []
envFrom: []

# Fixed. README.md describes how to enlarge a volume.
storage:
  size: 20Gi
  # Default: the default StorageClass.
  className: ""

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
  # Clients log in with SCRAM, and need ACLs. Requires tls.enabled.
  enabled: false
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
  # Annotations of the Services. {id} stands for the id of the broker, or for "bootstrap".
  annotations: {}

rack:
  # Sets broker.rack to a label of the Kubernetes node, and spreads the pods by it. Creates a ClusterRole that can get nodes.
  enabled: false
  label: topology.kubernetes.io/zone

tiered:
  # For example s3://bucket/prefix. The credentials come from env, envFrom or the service account.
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
hooks:
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}

serviceAccount:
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
nodeSelector: {}
tolerations: []
priorityClassName: ""
terminationGracePeriodSeconds: 120
