{{- /* `helm upgrade --reuse-values` omits the values that the previous chart lacked. */ -}}
{{- $stopTimeout := hasKey .Values "stopTimeoutSeconds" | ternary .Values.stopTimeoutSeconds 60 -}}
{{- $passwords := include "falconer.passwords" . | fromJson -}}
{{- include "falconer.checkVolumeSize" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "falconer.name" . }}-servers
  replicas: {{ include "falconer.replicas" . }}
  # The pod ordinal is the server id.
  ordinals:
    start: 1
  # Bootstrap needs all servers running. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {{ include "falconer.updateStrategy" . }}
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "falconer.serverLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "falconer.serverLabels" . | fromYaml) .Values.podLabels (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{ .Values.podAnnotations | default dict | toJson }}
    spec:
      {{- include "falconer.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $stopTimeout 10 }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "falconer.serverLabels" . | fromYaml)) }}
      {{- $affinity := dict }}
      {{- if eq .Values.antiAffinity "required" }}
      {{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
      {{- else if eq .Values.antiAffinity "preferred" }}
      {{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term))) }}
      {{- end }}
      {{- if or $affinity .Values.affinity }}
      affinity: {{ include "falconer.override" (list $affinity .Values.affinity) }}
      {{- end }}
      {{- with include "falconer.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      containers:
        - name: falconer
          {{- include "falconer.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get (empty .Values.maintenance | ternary "files/serve.sh" "files/maintain.sh") | trim | nindent 14 }}
            - serve.sh
          {{- if not (or (hasKey .Values.settings "threads.shards") (hasKey .Values.settings "threads.cpus")) }}
          args: [-Dthreads.cpus=$(CPUS)]
          {{- end }}
          env:
            - name: SERVER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Rounded up. Without a CPU limit, the server would start a thread for each CPU of the node.
            - name: CPUS
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
                  divisor: "1"
            - name: CHART_SETTINGS
              value: {{ include "falconer.settings" . | include "falconer.literal" }}
            {{- if $passwords }}
            - name: PASSWORDS_REVISION
              value: {{ include "falconer.passwordsRevision" . | quote }}
            {{- end }}
            - name: DIGEST_ALGORITHM
              value: {{ get .Values.settings "digest_auth.algorithm" | default "SHA1" | quote }}
            # For client commands in `kubectl exec`.
            - name: FALCONER_SERVER
              value: $(POD_NAME).{{ include "falconer.domain" . }}:2181
            {{- if .Values.tls.secretName }}
            {{- include "falconer.tlsEnv" . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - name: client
              containerPort: 2181
            - name: peer
              containerPort: 2888
            - name: metrics
              containerPort: 7000
          {{- $live := dict "path" "/livez" "port" "metrics" }}
          {{- range $name, $probe := dict
            "startupProbe" (dict "httpGet" $live "periodSeconds" 2 "failureThreshold" (div .Values.startupTimeoutSeconds 2))
            "readinessProbe" (dict "httpGet" (dict "path" "/readyz" "port" "metrics") "periodSeconds" 2)
            "livenessProbe" (dict "httpGet" $live "periodSeconds" 10 "timeoutSeconds" 5)
          }}
          {{- if or (not $.Values.maintenance) (eq $name "readinessProbe") }}
          {{ $name }}: {{ include "falconer.override" (list $probe (get $.Values $name | default dict)) }}
          {{- end }}
          {{- end }}
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    {{- .Files.Get "files/stop.sh" | trim | nindent 20 }}
                  - stop.sh
                  - {{ int $stopTimeout | quote }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/falconer
            - name: settings
              mountPath: /etc/falconer
              readOnly: true
            {{- include "falconer.secretMounts" . | nindent 12 }}
            {{- if $passwords }}
            - name: passwords
              mountPath: /run/falconer/passwords
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: settings
          configMap:
            name: {{ include "falconer.name" . }}
        {{- include "falconer.secretVolumes" . | nindent 8 }}
        {{- if $passwords }}
        - name: passwords
          secret:
            secretName: {{ include "falconer.name" . }}-passwords
            defaultMode: 288
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- with .Values.persistence }}
  {{- if not (dig "enabled" true .) }}
        - name: data
          emptyDir: {}
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .annotations }}
        annotations: {{ toJson . }}
        {{- end }}
      spec:
        accessModes: {{ .accessModes | default (list "ReadWriteOnce") | toJson }}
        {{- with .storageClassName | default .storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .size | quote }}
  {{- end }}
  {{- end }}
