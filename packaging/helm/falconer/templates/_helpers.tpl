{{/* Short enough for the suffixes that the chart and the StatefulSet controller append. */}}
{{- define "falconer.name" -}}
{{- $suffix := .Values.nameOverride | default "falconer" -}}
{{- $name := contains $suffix .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $suffix) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "falconer.secretName" -}}
{{- .Values.existingSecret | default (include "falconer.name" .) -}}
{{- end }}

{{- define "falconer.serviceAccountName" -}}
{{- (.Values.serviceAccount).name | default (empty (.Values.serviceAccount).create | ternary "" (include "falconer.name" .)) -}}
{{- end }}

{{- define "falconer.replicas" -}}
{{- .Values.replicaCount | default .Values.replicas -}}
{{- end }}

{{/* The domain under which each pod has a DNS name. */}}
{{- define "falconer.domain" -}}
{{ include "falconer.name" . }}-servers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS names of the servers in the order of their ids, as a JSON array. */}}
{{- define "falconer.hosts" -}}
{{- $hosts := list -}}
{{- range until (include "falconer.replicas" . | int) -}}
{{- $hosts = append $hosts (printf "%s-%d.%s" (include "falconer.name" $) (add1 .) (include "falconer.domain" $)) -}}
{{- end -}}
{{- toJson $hosts -}}
{{- end }}

{{- define "falconer.connectString" -}}
{{ include "falconer.hosts" . | fromJsonArray | join ":2181," }}:2181
{{- end }}

{{- define "falconer.releaseLabels" -}}
app.kubernetes.io/name: falconer
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "falconer.serverLabels" -}}
{{ include "falconer.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "falconer.labels" -}}
{{ include "falconer.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/*
The passwords among the settings, as the data of a Secret in JSON. Each has a file that a `_file` setting names. sasl.super_password has no
such setting, so serve.sh adds it to the configuration from settings.toml.
*/}}
{{- define "falconer.passwords" -}}
{{- $files := dict -}}
{{- range $key, $value := .Values.settings -}}
{{- if eq $key "sasl.super_password" -}}
{{- $_ := set $files "settings.toml" (printf "%s = %s\n" $key (toRawJson $value) | b64enc) -}}
{{- else if and (hasSuffix "password" $key) $value -}}
{{- if not (kindIs "string" $value) -}}
{{- fail (printf "settings.%s must be in quotes" $key) -}}
{{- end -}}
{{- $_ := set $files $key (b64enc $value) -}}
{{- end -}}
{{- end -}}
{{- toJson $files -}}
{{- end }}

{{/* Counts the changes of the passwords, so that each restarts the pods. A checksum in the pod would let its readers test guesses. */}}
{{- define "falconer.passwordsRevision" -}}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (printf "%s-passwords" (include "falconer.name" .)) -}}
{{- $revision := dig "metadata" "annotations" "falconer-revision" "0" $installed | atoi -}}
{{- eq (toJson $installed.data) (include "falconer.passwords" .) | ternary $revision (add1 $revision) -}}
{{- end }}

{{/* The configuration without the server list and the passwords, as TOML. */}}
{{- define "falconer.settings" -}}
{{- $fixed := dict
  "client.port" 2181
  "data.dir" "/var/lib/falconer"
  "features.reconfig" true
  "features.standalone" false
  "metrics.address" "0.0.0.0"
  "metrics.port" 7000
  "replication.listen_on_all_addresses" true
  "replication.peer_secret_file" "/run/falconer/secret/peer-secret"
-}}
{{- range keys .Values.settings -}}
{{- if or (hasKey $fixed .) (has . (list "server.id" "digest_auth.super_digest")) -}}
{{- fail (printf "settings: %s cannot be changed, because the chart depends on it" .) -}}
{{- end -}}
{{- end -}}
{{- /* All clients on a node may share one address, and the pod shares the node's CPUs. */ -}}
{{- $settings := dict "client.address" "0.0.0.0" "client.connections_per_address_max" 0 "threads.pinning" "none" -}}
{{- if .Values.tls.secretName -}}
{{- $_ := merge $settings (dict
  "client.tls_on_port" true
  "tls.certificate" "/run/falconer/tls/tls.crt"
  "tls.key" "/run/falconer/tls/tls.key"
  "tls.trust" "/run/falconer/tls/ca.crt"
  "tls.clients" .Values.tls.clientAuth
) -}}
{{- $_ := set $settings "client.plaintext" .Values.tls.allowPlaintext -}}
{{- end -}}
{{- if (.Values.backup).enabled -}}
{{- $_ := merge $settings (dict "admin.address" "0.0.0.0" "admin.https_only" true) -}}
{{- end -}}
{{- range list $fixed .Values.settings -}}
{{- range $key, $value := . -}}
{{- $_ := set $settings $key $value -}}
{{- end -}}
{{- end -}}
{{- range $key, $_ := .Values.settings -}}
{{- if hasSuffix "password" $key -}}
{{- $_ := unset $settings $key -}}
{{- end -}}
{{- end -}}
{{- /* A file that the values name overrides the password, as in a configuration file. */ -}}
{{- range $key, $_ := omit (include "falconer.passwords" . | fromJson) "settings.toml" -}}
{{- $_ := merge $settings (dict (printf "%s_file" $key) (printf "/run/falconer/passwords/%s" $key)) -}}
{{- end -}}
{{- range $key, $value := $settings -}}
{{ $key }} = {{ toRawJson $value }}
{{ end -}}
{{- end }}

{{- define "falconer.configuration" -}}
{{ include "falconer.settings" . | trim }}
{{- range $index, $host := include "falconer.hosts" . | fromJsonArray }}

[[ensemble.servers]]
id = {{ add1 $index }}
host = {{ quote $host }}
client_port = 2181
{{- end }}
{{- end }}

{{/* Quotes text as the value of an environment variable, in which Kubernetes would expand `$`. */}}
{{- define "falconer.literal" -}}
{{- replace "$" "$$" . | quote -}}
{{- end }}

{{- define "falconer.jobResources" -}}
{{- $limits := dict "memory" "128Mi" -}}
{{- /* If the servers have a CPU limit, a ResourceQuota may require one of every pod. */ -}}
{{- if ((.Values.resources).limits).cpu -}}
{{- $_ := set $limits "cpu" "100m" -}}
{{- end -}}
{{- .Values.scaling.resources | default (dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" $limits) | toJson -}}
{{- end }}

{{/* The parts of a pod that servers and jobs have in common. */}}
{{- define "falconer.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- $security := dict "runAsNonRoot" true "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" .Values.seccompProfile }}
securityContext: {{ include "falconer.override" (list $security .Values.podSecurityContext) }}
{{- with concat .Values.image.pullSecrets (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.schedulerName }}
schedulerName: {{ quote . }}
{{- end }}
{{- with .Values.hostAliases }}
hostAliases: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "falconer.container" -}}
{{- $registry := .Values.image.registry -}}
{{- /* A repository that starts with a host already names its registry. */ -}}
{{- if not (regexMatch "^(localhost|[^/]*[.:][^/]*)/" .Values.image.repository) -}}
{{- $registry = (.Values.global).imageRegistry | default $registry -}}
{{- end -}}
{{- $name := list $registry .Values.image.repository | compact | join "/" -}}
image: {{ list (printf "%s:%s" $name .Values.image.tag) .Values.image.digest | compact | join "@" | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ include "falconer.override" (list $security .Values.containerSecurityContext) }}
{{- end }}

{{/* Lets `falconer` client commands connect to a TLS port. */}}
{{- define "falconer.tlsEnv" -}}
- name: FALCONER_TLS_CA
  value: /run/falconer/tls/ca.crt
{{- if ne .Values.tls.clientAuth "none" }}
- name: FALCONER_TLS_CERT
  value: /run/falconer/tls/tls.crt
- name: FALCONER_TLS_KEY
  value: /run/falconer/tls/tls.key
{{- end }}
{{- end }}

{{- define "falconer.secretMounts" -}}
- name: secret
  mountPath: /run/falconer/secret
  readOnly: true
{{- if .Values.tls.secretName }}
- name: tls
  mountPath: /run/falconer/tls
  readOnly: true
{{- end }}
{{- end }}

{{/* The mode is 0440, because the server rejects a world-readable peer secret. */}}
{{- define "falconer.secretVolumes" -}}
- name: secret
  secret:
    secretName: {{ include "falconer.secretName" . | quote }}
    defaultMode: 288
{{- with .Values.tls.secretName }}
- name: tls
  secret:
    secretName: {{ quote . }}
    defaultMode: 288
{{- end }}
{{- end }}

{{/* Takes a list of two maps, and prints the first as JSON with the keys of the second replaced. `enabled: false` gives null. */}}
{{- define "falconer.override" -}}
{{- $result := first . -}}
{{- range $key, $value := last . -}}
{{- $_ := set $result $key $value -}}
{{- end -}}
{{- dig "enabled" true $result | ternary (omit $result "enabled" | toJson) "null" -}}
{{- end }}
