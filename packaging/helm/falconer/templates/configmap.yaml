apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
data:
  falconer.toml: |
    {{- include "falconer.settings" . | trim | nindent 4 }}
    {{- range $index, $host := include "falconer.hosts" . | fromJsonArray }}

    [[ensemble.servers]]
    id = {{ add1 $index }}
    host = {{ quote $host }}
    client_port = 2181
    {{- end }}
