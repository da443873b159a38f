{{- $monitor := .Values.serviceMonitor -}}
{{- if $monitor.enabled }}
{{- /* By the component label of each Service: the job name that deploy/alerts.yml expects. */ -}}
{{- $jobs := dict "nodes" "millrace" }}
{{- range list "gateway" "backup" "outbox" }}
{{- if (get $.Values .).enabled }}
{{- $_ := set $jobs . (printf "millrace-%s" .) }}
{{- end }}
{{- end }}
{{- range $component, $job := $jobs }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "millrace.name" $ }}-{{ $component }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- mergeOverwrite (include "millrace.labels" $ | fromYaml) ($monitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "millrace.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  endpoints:
    - port: metrics
      {{- with $monitor.interval }}
      interval: {{ . | quote }}
      {{- end }}
      {{- if and $monitor.topics (eq $component "nodes") }}
      params:
        detail: [topic]
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
    {{- if and (eq $component "nodes") $.Values.gateway.inNodes }}
    - port: gateway-metrics
      {{- with $monitor.interval }}
      interval: {{ . | quote }}
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: millrace-gateway}
    {{- end }}
{{- end }}
{{- end }}
