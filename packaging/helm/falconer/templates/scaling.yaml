{{- if .Values.scaling.enabled }}
{{- range $mode, $hooks := dict "shrink" "pre-upgrade,pre-rollback" "match" "post-upgrade,post-rollback" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "falconer.name" . }}-{{ $mode }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with .Values.commonAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  activeDeadlineSeconds: {{ int .Values.scaling.timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- merge (dict "app.kubernetes.io/component" "scaling") (include "falconer.releaseLabels" . | fromYaml) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "falconer.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ $mode }}
          {{- include "falconer.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/scale.sh" | trim | nindent 14 }}
            - scale.sh
          args:
            - {{ $mode }}
            {{- range $index, $host := include "falconer.hosts" . | fromJsonArray }}
            - {{ printf "%d=%s:2888:3888;2181" (add1 $index) $host | quote }}
            {{- end }}
          env:
            - name: FALCONER_SERVER
              value: {{ include "falconer.connectString" . }}
            - name: SERVERS_DOMAIN
              value: {{ include "falconer.domain" . }}
            - name: CLUSTER_API
              value: kubernetes.default.svc.{{ .Values.clusterDomain }}
            {{- if .Values.tls.secretName }}
            {{- include "falconer.tlsEnv" . | nindent 12 }}
            - name: ALLOW_PLAINTEXT
              value: {{ quote .Values.tls.allowPlaintext }}
            {{- end }}
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          volumeMounts:
            {{- include "falconer.secretMounts" . | nindent 12 }}
      volumes:
        {{- /* Before Argo CD's first sync, the secrets do not exist yet. */}}
        {{- range include "falconer.secretVolumes" . | fromYamlArray }}
        {{- $_ := set .secret "optional" true }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
