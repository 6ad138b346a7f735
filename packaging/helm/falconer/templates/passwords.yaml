{{- with include "falconer.passwords" . | fromJson }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "falconer.name" $ }}-passwords
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{ merge (dict "falconer-revision" (include "falconer.passwordsRevision" $)) ($.Values.commonAnnotations | default dict) | toJson }}
  labels:
    {{- include "falconer.labels" $ | nindent 4 }}
type: Opaque
data: {{ toJson . }}
{{- end }}
