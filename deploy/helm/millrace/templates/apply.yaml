{{- define "millrace.apply.env" -}}
{{- $upstream := include "millrace.upstream" . | fromYaml -}}
- {name: MILLRACE_ADDR, value: "{{ $upstream.addr }}"}
{{- if .Values.auth }}
- {name: MILLRACE_USER, value: admin}
- {name: MILLRACE_PASSWORD_FILE, value: /etc/millrace/login/admin-password}
{{- end }}
{{- with $upstream.ca }}
- {name: MILLRACE_TLS_CA, value: "{{ . }}"}
{{- end }}
{{ include "millrace.clientCertificateEnv" $upstream }}
{{- end -}}

{{- $apply := .Values.apply -}}
{{- if and $apply.file (not (include "millrace.restoring" .)) }}
{{- $name := printf "%s-apply" (include "millrace.name" .) }}
{{- $upstream := include "millrace.upstream" . | fromYaml }}
{{- $login := ternary ($apply.loginSecretName | default (include "millrace.secretName" .)) "" .Values.auth }}
{{- $secrets := dict "login" $login "tls" $upstream.caSecret "client-tls" $upstream.clientSecret }}
{{- $routing := ternary (list "--no-routing") list (not (empty .Values.tls.publicName)) }}
{{- $await := concat (list "/millrace" "cluster" "await") $routing }}
{{- $run := concat (list "/millrace" "apply" "-f" "/etc/millrace/apply/apply.conf") $routing ($apply.args | default list) }}
{{- $job := dict "root" . "env" (include "millrace.apply.env" .) }}
{{- $_ := set $job "steps" (list (dict "name" "await" "command" $await) (dict "name" "apply" "command" $run)) }}
{{- $_ := set $job "mounts" (print "- {name: apply, mountPath: /etc/millrace/apply, readOnly: true}" (include "millrace.secretMounts" $secrets)) }}
{{- $secretVolumes := include "millrace.secretVolumes" (list $secrets (dict "login" "admin-password" "tls" "ca.crt")) }}
{{- $_ := set $job "volumes" (printf "- {name: apply, configMap: {name: %s}}%s" $name $secretVolumes) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
data:
  apply.conf: {{ $apply.file | quote }}
---
# The Job stays until the next upgrade, because its log has the plan.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "millrace.job" $job | nindent 2 }}
{{- end }}
