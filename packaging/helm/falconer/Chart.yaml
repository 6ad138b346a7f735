apiVersion: v2
name: falconer
description: A ZooKeeper-compatible coordination service
type: application
version: 0.9.0
appVersion: 0.9.0
# For StatefulSet ordinals that start at 1, and the pod index label.
kubeVersion: ">=1.28.0-0"
keywords: [zookeeper, coordination]
