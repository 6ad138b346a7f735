replicas: 3
image:
  repository: falconer
  tag: zookeeper
  pullPolicy: IfNotPresent
  pullSecrets: []
settings: {}
existingSecret: ""
tls:
  secretName: ""
  clientAuth: need
  allowPlaintext: false
scaling:
  enabled: true
  timeoutSeconds: 240
persistence:
  size: 20Gi
  storageClassName: ""
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi
startupTimeoutSeconds: 600
podDisruptionBudget:
  enabled: true
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
service:
  type: ClusterIP
  annotations: {}
seccompProfile:
  type: RuntimeDefault
antiAffinity: required
clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraVolumes: []
extraVolumeMounts: []
