{{- $name := include "millrace.name" . }}
{{- $domain := include "millrace.domain" . }}
{{- $nodes := list }}
{{- range until (int .Values.replicas) }}
{{- $nodes = append $nodes (printf "%s-%d.%s:7656" $name . $domain) }}
{{- end }}
{{- /* Once the cluster has run, volumes that are all empty are the wrong ones, and must not found a new cluster. */}}
{{- $ready := dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- $before := dig "data" "bootstrap" "on" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-nodes" $name)) }}
{{- $hasRun := or (gt (int $ready) 0) (eq $before "off") -}}
# cluster.join and cluster.bootstrap, which a container reads when it starts. In the pod template, a change of either
# would restart every pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
data:
  join: {{ join "," $nodes | quote }}
  bootstrap: {{ ternary "off" "on" $hasRun | quote }}
