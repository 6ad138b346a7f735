{{- if .Values.serviceMonitor.enabled }}
{{- range $component := (.Values.backup).enabled | default false | ternary (list "server" "backup") (list "server") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "falconer.name" $ }}{{ if eq $component "backup" }}-backup{{ end }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{ toJson $.Values.commonAnnotations }}
  labels:
    {{- merge (dict) $.Values.serviceMonitor.labels (include "falconer.labels" $ | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "falconer.releaseLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  # The job is named after the Service, so the alert rules find their targets by these labels.
  targetLabels: [app.kubernetes.io/name, app.kubernetes.io/component]
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval | quote }}
{{- end }}
{{- end }}
