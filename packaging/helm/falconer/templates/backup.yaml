{{- if (.Values.backup).enabled }}
{{- if not .Values.tls.secretName }}
{{- fail "backup.enabled needs tls.secretName, because the backup downloads all data from the admin port" }}
{{- end }}
{{- /* `helm upgrade --reuse-values` omits the values that the previous chart lacked. */}}
{{- $backup := .Values.backup }}
{{- $upload := $backup.upload | default dict }}
{{- if regexMatch "(?i)(pass|password|secret|key|key_pem|token|sas_url)=" ($upload.remote | default "") }}
{{- fail "backup.upload.remote contains a credential, which the pod's spec would show; put it into the Secret backup.upload.secretName as a variable of rclone, such as RCLONE_S3_SECRET_ACCESS_KEY" }}
{{- end }}
{{- $name := printf "%s-backup" (include "falconer.name" .) }}
{{- $selector := merge (dict "app.kubernetes.io/component" "backup") (include "falconer.releaseLabels" . | fromYaml) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ merge (dict "helm.sh/resource-policy" "keep") (.Values.commonAnnotations | default dict) | toJson }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClassName }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size | default "20Gi" | quote }}
{{- if .Values.serviceMonitor.enabled }}
---
# Lets Prometheus find the backup, also while it fails.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
    app.kubernetes.io/component: backup
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $selector }}
  ports:
    - name: metrics
      port: 7001
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
spec:
  replicas: 1
  # Only one process can write to a backup.
  strategy:
    type: Recreate
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector (.Values.commonLabels | default dict) | toJson }}
    spec:
      {{- include "falconer.pod" . | nindent 6 }}
      {{- with include "falconer.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "falconer.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/backup.sh" | trim | nindent 14 }}
            - backup.sh
          args:
            {{- with $backup.keep }}
            - --keep={{ . }}
            {{- end }}
            - --every={{ $backup.every | default "1d" }}
            - --metrics-address=0.0.0.0:7001
          env:
            - name: FALCONER_SERVER
              value: {{ include "falconer.connectString" . }}
            {{- include "falconer.tlsEnv" . | nindent 12 }}
          ports:
            - name: metrics
              containerPort: 7001
          # The port is closed while the backup fails.
          readinessProbe:
            httpGet: {path: /metrics, port: metrics}
          resources: {{ $backup.resources | default dict | toJson }}
          volumeMounts:
            - name: backup
              mountPath: /backup
            {{- include "falconer.secretMounts" . | nindent 12 }}
        {{- if $upload.remote }}
        - name: upload
          image: {{ $upload.image | default "rclone/rclone:1" | quote }}
          securityContext: {{ (include "falconer.container" . | fromYaml).securityContext | toJson }}
          # A failed upload restarts the container, which cluster monitoring reports.
          command:
            - sh
            - -c
            - |
              trap 'exit 0' TERM
              while true; do
                  directory=$(ls -d /backup/data /backup/since-* 2>/dev/null | tail -n 1)
                  if [ -e "$directory/coverage.json" ]; then
                      sh /scripts/upload.sh "$directory" "$1" || exit 1
                      sleep "$2" & wait
                  else
                      sleep 1
                  fi
              done
            - upload
          args: [{{ quote $upload.remote }}, {{ $upload.intervalSeconds | default 300 | int | quote }}]
          resources: {{ $upload.resources | default dict | toJson }}
          env:
            - name: HOME
              value: /tmp
          {{- with $upload.secretName }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          volumeMounts:
            - name: backup
              mountPath: /backup
              readOnly: true
            - name: scripts
              mountPath: /scripts
              readOnly: true
            - name: tmp
              mountPath: /tmp
        {{- end }}
      volumes:
        - name: backup
          persistentVolumeClaim:
            claimName: {{ $name }}
        {{- include "falconer.secretVolumes" . | nindent 8 }}
        {{- if $upload.remote }}
        - name: scripts
          configMap:
            name: {{ $name }}
        - name: tmp
          emptyDir: {}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
data:
  upload.sh: {{ .Files.Get "files/upload.sh" | toJson }}
        {{- end }}
{{- end }}
