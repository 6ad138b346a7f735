# An ensemble of three servers. docs/operating/kubernetes.md explains this manifest and its prerequisites (an image and a secret).
# Clients connect to falconer:2181. Needs Kubernetes 1.28 or newer.
apiVersion: v1
kind: Service
metadata:
  name: falconer
  labels: &labels
    app.kubernetes.io/name: falconer
spec:
  selector: *labels
  ports:
    - name: client
      port: 2181
---
# Gives each server a stable DNS name that resolves before the pod is ready, so that the servers can form a quorum.
apiVersion: v1
kind: Service
metadata:
  name: falconer-servers
  labels: &labels
    app.kubernetes.io/name: falconer
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - name: client
      port: 2181
    - name: server
      port: 2888
---
# Node drains evict at most one server at a time, which preserves the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: falconer
  labels: &labels
    app.kubernetes.io/name: falconer
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: falconer
  labels:
    app.kubernetes.io/name: falconer
data:
  falconer.toml: |
    [client]
    address = "0.0.0.0"
    port = 2181
    # No limit per address, because all clients on a node may share one address.
    connections_per_address_max = 0

    [data]
    dir = "/var/lib/falconer"

    # Serves /metrics, /readyz and /livez. The admin endpoint exposes more and stays on 127.0.0.1:8080.
    [metrics]
    address = "0.0.0.0"
    port = 7000

    [threads]
    # The pod shares the node's CPUs. Use "auto" with the static CPU manager policy.
    pinning = "none"

    [replication]
    peer_secret_file = "/run/falconer/peer.secret"
    # The pod's DNS name may not resolve to its address yet when the server starts.
    listen_on_all_addresses = true

    [[ensemble.servers]]
    id = 1
    host = "falconer-1.falconer-servers"

    [[ensemble.servers]]
    id = 2
    host = "falconer-2.falconer-servers"

    [[ensemble.servers]]
    id = 3
    host = "falconer-3.falconer-servers"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: falconer
  labels: &labels
    app.kubernetes.io/name: falconer
spec:
  serviceName: falconer-servers
  replicas: 3
  # The pod ordinal is the server id, and server ids start at 1.
  ordinals:
    start: 1
  # Bootstrap needs all servers running. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7000"
    spec:
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        # RuntimeDefault forbids io_uring, so the server uses epoll. To allow io_uring, install packaging/seccomp.json on every node and use:
        # type: Localhost
        # localhostProfile: falconer.json
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: *labels
      containers:
        - name: falconer
          image: falconer:latest
          args: ["serve", "/etc/falconer/falconer.toml", "--id", "$(SERVER_ID)"]
          env:
            - name: SERVER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          ports:
            - name: client
              containerPort: 2181
            - name: server
              containerPort: 2888
            - name: metrics
              containerPort: 7000
          # Allows ten minutes for the first response.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
          # The server reads this memory limit and divides it between the tree, its clients and its own work.
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/falconer
            - name: settings
              mountPath: /etc/falconer
              readOnly: true
            - name: secret
              mountPath: /run/falconer
              readOnly: true
      volumes:
        - name: settings
          configMap:
            name: falconer
        - name: secret
          secret:
            secretName: falconer-peer
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi
