{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- merge (dict) .Values.serviceMonitor.labels (include "falconer.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "falconer.serverLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval | quote }}
{{- end }}
