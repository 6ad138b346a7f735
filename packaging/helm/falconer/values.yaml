# Number of servers, all of which vote. Change it with `helm upgrade`, never with `kubectl scale`. `replicaCount` overrides it.
replicas: 3

# The image with a shell: `docker build -f packaging/Containerfile --target zookeeper`.
image:
  # `global.imageRegistry` overrides it, unless the repository starts with a host.
  registry: ""
  repository: falconer
  tag: zookeeper
  digest: ""
  pullPolicy: IfNotPresent
  # Names of image pull secrets.
  pullSecrets: []

# Server settings by their dotted names, such as `log.format: json`. They override the chart's own. A change restarts the pods.
# The chart stores the passwords among them in a Secret.
settings: {}

# A Secret with the keys `peer-secret` (at least 32 bytes) and `super-password`. If empty, the chart generates one. Tools that render
# the chart without access to the cluster, such as Argo CD, need this, because they would generate new values every time.
existingSecret: ""

tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. If set, the client port requires TLS.
  secretName: ""
  # Whether clients must present a certificate: need, want or none.
  clientAuth: need
  # Also accept clients without TLS, while they migrate.
  allowPlaintext: false

# The jobs that check an upgrade, and change the membership when `replicas` changes.
scaling:
  enabled: true
  # Includes the time that new servers need to fetch the data. Helm's --timeout must be longer.
  timeoutSeconds: 240
  # If empty, they request 10m and 32Mi, and are limited to 128Mi, and to 100m if the servers have a CPU limit.
  resources: {}
  # For example, to keep out a service mesh's sidecar that would never exit.
  podAnnotations: {}

# While this is set, a server's pod that is deleted returns without its server, so that you can work on its files.
maintenance: false

persistence:
  # If false, a server loses its data with its pod. Only for tests.
  enabled: true
  accessModes: [ReadWriteOnce]
  annotations: {}
  size: 20Gi
  # If empty, the cluster's default class; "-" is no class. `storageClass` means the same.
  storageClassName: ""

# The server plans its threads for the requested CPUs, and divides the memory limit between the tree, its clients and its own work.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# Time that a starting server may take to answer its first probe.
startupTimeoutSeconds: 600
# Time that a pod delays its end while the quorum depends on it, because other servers are not ready.
stopTimeoutSeconds: 60
# Their keys, such as `periodSeconds`, replace the chart's. `enabled: false` removes the probe.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}
updateStrategy:
  type: RollingUpdate

# A continuous backup on a volume of its own, which outlives the release. Needs `tls.secretName`. Enabling it restarts the servers.
backup:
  enabled: false
  # How far back a restore can go, such as 30d. If empty, a backup keeps its period, and a new one has 7d.
  keep: ""
  # The interval between full backups.
  every: 1d
  size: 20Gi
  storageClassName: ""
  # Verifying a full backup takes as much memory as the tree.
  resources: {}
  upload:
    # An rclone path such as `s3:my-bucket/falconer`. If empty, nothing is uploaded.
    remote: ""
    # A Secret whose keys become rclone's environment, such as `RCLONE_CONFIG_S3_TYPE`.
    secretName: ""
    intervalSeconds: 300
    image: rclone/rclone:1
    resources: {}

# Allows one eviction at a time, and none with two replicas.
podDisruptionBudget:
  enabled: true

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

service:
  type: ClusterIP
  annotations: {}
  # If 0, Kubernetes chooses one.
  nodePort: 0
  loadBalancerSourceRanges: []

# Closes the peer port to other pods.
networkPolicy:
  enabled: false
  # Who may connect to the client port, in the form of an ingress rule's `from`. If empty, everyone.
  clients: []

serviceAccount:
  create: false
  name: ""
  annotations: {}

# RuntimeDefault forbids io_uring, so the servers use epoll. To allow it, install packaging/seccomp.json on every node and set
# `type: Localhost` and `localhostProfile`.
seccompProfile:
  type: RuntimeDefault

# Whether each server needs a node of its own: required, preferred or none.
antiAffinity: required

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
schedulerName: ""
hostAliases: []
podAnnotations: {}
podLabels: {}

# For further files that `settings` names, such as a JAAS file or a keytab.
extraVolumes: []
extraVolumeMounts: []

# `fullnameOverride` names all objects, and `nameOverride` replaces the suffix after the release name. Never change them in an upgrade.
nameOverride: ""
fullnameOverride: ""
# Added to every object.
commonLabels: {}
commonAnnotations: {}
# In the form of a pod spec. Added to `image.pullSecrets` and `global.imagePullSecrets`.
imagePullSecrets: []
# Its keys replace those that `antiAffinity` generates.
affinity: {}
# Their keys replace the chart's. `enabled: false` leaves the context to a platform that assigns the ids, such as OpenShift.
podSecurityContext: {}
containerSecurityContext: {}
# For the server's pod, in the form of a pod spec.
extraEnv: []
extraEnvFrom: []
initContainers: []
sidecars: []
# Further objects. They may contain templates.
extraDeploy: []
