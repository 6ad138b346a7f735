{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
spec:
  # Two servers have no quorum without either one.
  maxUnavailable: {{ eq (include "falconer.replicas" . | int) 2 | ternary 0 1 }}
  selector:
    matchLabels:
      {{- include "falconer.serverLabels" . | nindent 6 }}
{{- end }}
