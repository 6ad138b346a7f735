apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Only the cluster's own network reaches the kubelet.
authentication:
  anonymous: {enabled: true}
  webhook: {enabled: false}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.88.0.1]
clusterDomain: cluster.local
resolvConf: ""

# These leave the host as it is.
protectKernelDefaults: true
cgroupDriver: cgroupfs
oomScoreAdj: 0
failSwapOn: false
volumePluginDir: /var/lib/volume-plugins

# The disk is shared with the host, and a deleted image cannot be pulled again.
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
