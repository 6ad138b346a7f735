{{- if .Values.scaling.enabled }}
{{- $name := include "falconer.name" . }}
{{- $installed := include "falconer.installed" . | fromJson }}
{{- $isDown := include "falconer.isDown" . }}
{{- $check := dict "name" "check" "hook" "pre-upgrade,pre-rollback" }}
{{- $match := dict "name" "match" "hook" "post-upgrade,post-rollback" }}
{{- $jobs := list $check $match }}

{{- /* An upgrade that repairs the ensemble must not wait for its quorum, so this job then runs in the background. */}}
{{- if and $isDown (le (include "falconer.replicas" . | int) (int $installed.spec.replicas)) }}
{{- $_ := unset $match "hook" }}
{{- end }}

{{- /* Kept volumes bring their membership with them. Helm may lack the permission to look for them, so every installation gets the job. */}}
{{- if include "falconer.isHelmInstall" . }}
{{- $jobs = append $jobs (dict "name" "match") }}
{{- end }}

{{- /* Of a job that cannot start, Helm prints only the name, so this name is the reason. A shorter deadline would reject slow pulls. */}}
{{- if include "falconer.hasNewImage" . }}
{{- $jobs = append $jobs (dict "name" "pull-image" "hook" "pre-upgrade") }}
{{- end }}

{{- range $jobs }}
{{- $job := .name }}
{{- $hook := .hook }}
{{- $script := $.Files.Get (printf "files/%s.sh" $job) }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job runs once. Helm replaces its hooks, but `helm template`, which renders an installation, needs a new name every time. */}}
  {{- if and $hook .Release.IsUpgrade }}
  name: {{ trunc (sub 62 (len $job) | int) $name }}-{{ $job }}
  {{- else }}
  name: {{ trunc 51 $name }}-{{ $job }}-{{ randAlphaNum 5 | lower }}
  {{- end }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
    falconer-job: {{ $job }}
  annotations:
    {{- if $hook }}
    helm.sh/hook: {{ $hook }}
    {{- if not $script }}
    helm.sh/hook-weight: "-1"
    {{- end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed{{ if $isDown }},hook-succeeded{{ end }}
    {{- end }}
    {{- with .Values.commonAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- if $hook }}
  # For a pod that never starts. A script ends earlier, because this deadline deletes the pod and its log.
  activeDeadlineSeconds: {{ add .Values.scaling.timeoutSeconds (empty $script | ternary 0 45) }}
  ttlSecondsAfterFinished: 3600
  {{- end }}
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {containerName: {{ $job }}, operator: In, values: [1]}
        # The schema of Kubernetes 1.28 requires this field.
        onPodConditions: []
  template:
    metadata:
      labels:
        {{- merge (dict "app.kubernetes.io/component" "scaling" "falconer-job" $job) (include "falconer.releaseLabels" . | fromYaml) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.scaling.podAnnotations }}
    spec:
      {{- include "falconer.pod" . | nindent 6 }}
      {{- /* An account that the servers do not use yet may not exist before the upgrade. */}}
      {{- $account := include "falconer.serviceAccountName" . }}
      {{- if and $account (or (eq $job "match") (eq $account (dig "spec" "template" "spec" "serviceAccountName" "" $installed))) }}
      serviceAccountName: {{ quote $account }}
      {{- end }}
      restartPolicy: Never
      # A job that is deleted must not go on changing the membership.
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ $job }}
          {{- include "falconer.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/ensemble.sh" | trim | nindent 14 }}

              {{ $script | indent 14 | trim }}
            - {{ $job }}.sh
          env:
            - name: NAME
              value: {{ quote $name }}
            - name: NAMESPACE
              value: {{ quote .Release.Namespace }}
            - name: RELEASE_SELECTOR
              value: {{ include "falconer.releaseSelector" . }}
            - name: REPLICAS
              value: {{ include "falconer.replicas" . | quote }}
            - name: SERVERS_DOMAIN
              value: {{ include "falconer.domain" . }}
            - name: TIMEOUT_SECONDS
              value: {{ int .Values.scaling.timeoutSeconds | quote }}
            - name: STALLED_ROLLOUT
              value: {{ include "falconer.stalledRollout" . | quote }}
            {{- if .Values.tls.secretName }}
            {{- include "falconer.tlsEnv" . | nindent 12 }}
            - name: ALLOW_PLAINTEXT
              value: {{ quote .Values.tls.allowPlaintext }}
            {{- end }}
            {{- if not $hook }}
            - name: IN_BACKGROUND
              value: "true"
            {{- end }}
            {{- if eq $job "check" }}
            - name: CLUSTER_API
              value: kubernetes.default.svc.{{ .Values.clusterDomain }}
            - name: CONFIGURATION
              value: {{ include "falconer.configuration" . | include "falconer.literal" }}
            - name: HAS_EXTRA_SOURCES
              value: {{ or .Values.extraVolumeMounts .Values.extraEnv .Values.extraEnvFrom | empty | not | quote }}
            - name: READY_REPLICAS
              value: {{ dig "status" "readyReplicas" 0 $installed | int | quote }}
            - name: PODS_CHECKSUM
              value: {{ include "falconer.podsChecksum" . | quote }}
            - name: IS_ROLLING
              value: {{ ne (include "falconer.updateStrategy" . | fromJson).type "OnDelete" | quote }}
            {{- if (.Values.backup).enabled }}
            - name: BACKUP_KEEP
              value: {{ .Values.backup.keep | default "" | quote }}
            - name: BACKUP_EVERY
              value: {{ .Values.backup.every | default "1d" | quote }}
            {{- end }}
            {{- end }}
          resources: {{ include "falconer.jobResources" . }}
          volumeMounts:
            - name: installed
              mountPath: /run/falconer/installed
              readOnly: true
            {{- include "falconer.secretMounts" . | nindent 12 }}
      volumes:
        {{- /* Before Argo CD's first sync, none of these exist. */}}
        - name: installed
          configMap:
            name: {{ $name }}
            optional: true
        {{- range include "falconer.secretVolumes" . | fromYamlArray }}
        {{- $_ := set .secret "optional" (ne $job "match") }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
