{{- if (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "falconer.serviceAccountName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ merge (dict) ((.Values.serviceAccount).annotations | default dict) (.Values.commonAnnotations | default dict) | toJson }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
{{- end }}
