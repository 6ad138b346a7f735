{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "falconer.serverLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "falconer.releaseLabels" . | nindent 14 }}
    - from: {{ toJson (.Values.networkPolicy).clients }}
      ports:
        - port: client
    - ports:
        - port: metrics
{{- end }}
