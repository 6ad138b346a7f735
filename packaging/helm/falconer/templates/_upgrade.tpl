{{/* The StatefulSet before this upgrade, as JSON. It is empty if the chart is rendered without access to the cluster. */}}
{{- define "falconer.installed" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "falconer.name" .) | toJson -}}
{{- end }}

{{/* Not empty if the release is installed and no server is ready. */}}
{{- define "falconer.isDown" -}}
{{- with include "falconer.installed" . | fromJson -}}
{{- if not (.status).readyReplicas }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* Not empty if this upgrade changes the servers' image. */}}
{{- define "falconer.hasNewImage" -}}
{{- $new := (include "falconer.container" . | fromYaml).image -}}
{{- range dig "spec" "template" "spec" "containers" list (include "falconer.installed" . | fromJson) -}}
{{- if and $.Release.IsUpgrade (eq .name "falconer") (ne .image $new) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* Not empty in `helm install`. `helm template` also renders an installation, but cannot see the ConfigMap that every namespace has. */}}
{{- define "falconer.isHelmInstall" -}}
{{- if and .Release.IsInstall (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") }}true{{ end -}}
{{- end }}

{{- define "falconer.releaseSelector" -}}
app.kubernetes.io/instance={{ .Release.Name }},app.kubernetes.io/name=falconer
{{- end }}

{{- define "falconer.stalledRollout" -}}
Kubernetes replaces one pod at a time and waits until it is ready, which needs a quorum. To replace all pods, run `kubectl delete pod --namespace {{ .Release.Namespace }} --ignore-not-found
{{- range include "falconer.hosts" . | fromJsonArray }} {{ splitList "." . | first }}{{ end }}
{{- /* The scheduler takes minutes to retry a new pod that an old pod's anti-affinity has kept off its node. */ -}}
{{- $old := dig "spec" "template" "spec" "affinity" "podAntiAffinity" dict (include "falconer.installed" . | fromJson) -}}
{{- if and $old.requiredDuringSchedulingIgnoredDuringExecution (ne .Values.antiAffinity "required") -}}
{{- printf " --timeout 2m; kubectl delete pod --namespace %s --selector %s --field-selector spec.nodeName=" .Release.Namespace (include "falconer.releaseSelector" .) -}}
{{- else -}}
{{- /* If a pod is just being replaced, kubectl would wait forever for its successor to go. */ -}}
{{- " --wait=false" -}}
{{- end }}`
{{- end }}

{{- define "falconer.updateStrategy" -}}
{{- $strategy := .Values.updateStrategy | default dict -}}
{{- if or .Values.maintenance (eq (get $strategy "type") "OnDelete") -}}
{"type": "OnDelete", "rollingUpdate": null}
{{- else -}}
{{- /* Without an explicit partition, a pod that is deleted during a rollout may return with the previous, broken template. */ -}}
{{- merge (deepCopy $strategy) (dict "type" "RollingUpdate" "rollingUpdate" (dict "partition" 0)) | toJson -}}
{{- end -}}
{{- end }}

{{/* Changes whenever an upgrade can restart the servers. */}}
{{- define "falconer.podsChecksum" -}}
{{- $spec := (include (print .Template.BasePath "/statefulset.yaml") . | fromYaml).spec -}}
{{- pick $spec "template" "updateStrategy" | toJson | sha256sum -}}
{{- end }}

{{/* Kubernetes rejects a new volume size too, but only after the other objects have changed, and without a remedy. */}}
{{- define "falconer.checkVolumeSize" -}}
{{- $name := include "falconer.name" . -}}
{{- $new := .Values.persistence.size -}}
{{- range dig "spec" "volumeClaimTemplates" list (include "falconer.installed" . | fromJson) -}}
{{- $old := .spec.resources.requests.storage -}}
{{- /* Sizes in different units may be equal. */ -}}
{{- if and (eq .metadata.name "data") (ne $old $new) (eq (regexReplaceAll "^[0-9]+" $old "") (regexReplaceAll "^[0-9]+" $new "")) -}}
{{- $remedy := printf "kubectl delete statefulset --namespace %s %s --cascade=orphan" $.Release.Namespace $name -}}
{{- fail (printf "persistence.size: a StatefulSet cannot change it from %s to %s. Resize the volume claims, run `%s`, which keeps the pods, and repeat the upgrade" $old $new $remedy) -}}
{{- end -}}
{{- end -}}
{{- end }}
