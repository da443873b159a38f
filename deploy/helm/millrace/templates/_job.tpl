{{/*
The spec of a Job that runs commands one after the other, and is not repeated if one fails. Takes a map with:

  root     the root context
  steps    the containers, each a map with name and command
  env, envFrom, mounts, volumes
           lists as YAML text, for all steps
*/}}
{{- define "millrace.job" -}}
{{- $root := .root -}}
{{- $jobs := $root.Values.jobs -}}
{{- $shared := include "millrace.container" $root | fromYaml -}}
{{- $_ := set $shared "resources" $jobs.resources -}}
{{- $_ := set $shared "env" (concat (.env | default "" | fromYamlArray) ($jobs.extraEnv | default list)) -}}
{{- $_ := set $shared "envFrom" (concat (.envFrom | default "" | fromYamlArray) ($jobs.extraEnvFrom | default list)) -}}
{{- $_ := set $shared "volumeMounts" (concat (.mounts | default "" | fromYamlArray) ($jobs.extraVolumeMounts | default list)) -}}
{{- $steps := list -}}
{{- range .steps -}}
{{- $steps = append $steps (merge (deepCopy .) $shared) -}}
{{- end -}}
{{- $own := dict "serviceAccountName" $jobs.serviceAccountName "initContainers" (concat ($jobs.initContainers | default list) (initial $steps)) -}}
{{- $selector := dict "app.kubernetes.io/name" "millrace-job" "app.kubernetes.io/instance" $root.Release.Name -}}
backoffLimit: 0
template:
  metadata:
    {{- include "millrace.podMetadata" (list $root $jobs $selector) | nindent 4 }}
  spec:
    restartPolicy: Never
    {{- include "millrace.pod" (list $root $own) | nindent 4 }}
    {{- include "millrace.nodeAffinity" $root | nindent 4 }}
    containers:
      {{- prepend ($jobs.extraContainers | default list) (last $steps) | toYaml | nindent 6 }}
    volumes:
      {{- .volumes | default "" | nindent 6 }}
      {{- include "millrace.items" $jobs.extraVolumes | nindent 6 }}
{{- end -}}
