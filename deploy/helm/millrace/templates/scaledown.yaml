{{- $name := include "millrace.name" . }}
{{- $wanted := int .Values.replicas }}
{{- $running := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- if lt $wanted $running }}
{{- if ne (int .Values.removedDownTo) $wanted }}
{{- fail (printf "replicas cannot be lowered from %d to %d while the other pods are members: run millrace cluster remove for each, then set removedDownTo=%d" $running $wanted $wanted) }}
{{- end }}
{{- $command := list "/millrace" "cluster" "check-members" }}
{{- range until $wanted }}
{{- $command = append $command (printf "%s-%d.%s:7655" $name . (include "millrace.domain" $)) }}
{{- end }}
# Stops the upgrade, before it changes anything, unless the pods that stay are the cluster's only members.
# It asks the monitoring port, which needs no password. It cannot be a pre-rollback hook, because Helm runs the hooks
# that it stored with the old revision, which were rendered before the cluster grew.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "millrace.job" (dict "root" . "steps" (list (dict "name" "check-members" "command" $command))) | nindent 2 }}
{{- end }}
