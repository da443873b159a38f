{{- $name := include "millrace.name" . }}
{{- $domain := include "millrace.domain" . }}
{{- $nodes := list }}
{{- range until (int .Values.replicas) }}
{{- $nodes = append $nodes (printf "%s-%d.%s:7656" $name . $domain) }}
{{- end -}}
# cluster.join, which a container reads when it starts. In the pod template, it would restart every pod whenever
# replicas changes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
data:
  join: {{ join "," $nodes | quote }}
