{{- if not .Values.existingSecret }}
{{- /* An upgrade keeps the values that the running servers have. */}}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace (include "falconer.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
type: Opaque
data:
  {{- range list "peer-secret" "super-password" }}
  {{ . }}: {{ get $existing . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
