apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
data:
  # For commands in `kubectl exec`. A server takes only the server list from it.
  falconer.toml: |
    {{- include "falconer.configuration" . | nindent 4 }}
  # Tells the next upgrade whether it restarts the servers.
  pods-checksum: {{ include "falconer.podsChecksum" . | quote }}
