{{/*
The parts that all pods share. "Own values" are those of one kind of pod: the top level for the nodes, and otherwise
the section gateway, backup, outbox or jobs.
*/}}

{{/* The labels and annotations of a pod. Takes the root context, the pod's own values and its selector. */}}
{{- define "millrace.podMetadata" -}}
{{- $root := index . 0 -}}
{{- $own := index . 1 -}}
{{- $selector := index . 2 -}}
{{- range $label, $_ := $own.podLabels -}}
{{- if hasKey $selector $label -}}
{{- fail (printf "podLabels: the chart sets %s" $label) -}}
{{- end -}}
{{- end -}}
labels:
  {{- mergeOverwrite dict ($root.Values.commonLabels | default dict) ($own.podLabels | default dict) $selector | toYaml | nindent 2 }}
{{- with $own.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The start of a pod's spec. Takes the root context and the pod's own values. */}}
{{- define "millrace.pod" -}}
{{- $values := (index . 0).Values -}}
{{- $own := index . 1 -}}
automountServiceAccountToken: false
# The variables of a Service named millrace-something would look like configuration.
enableServiceLinks: false
securityContext:
{{- with $values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
{{- else }}
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}
{{- with $own.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with $values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $own.initContainers }}
initContainers:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The affinity of a pod that has no other. */}}
{{- define "millrace.nodeAffinity" -}}
{{- with .Values.nodeAffinity -}}
affinity:
  nodeAffinity:
    {{- toYaml . | nindent 4 }}
{{- end -}}
{{- end -}}

{{/* The image and the restrictions of a container. */}}
{{- define "millrace.container" -}}
{{- $image := printf "%s:%s" .Values.image.repository .Values.image.tag -}}
image: {{ compact (list $image .Values.image.digest) | join "@" | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{/* The items of a list that may be empty or missing, to continue another list. */}}
{{- define "millrace.items" -}}
{{- with . }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{/* The variables for a pod's client certificate. Takes the result of millrace.upstream. */}}
{{- define "millrace.clientCertificateEnv" -}}
{{- if .clientSecret -}}
- {name: MILLRACE_CLIENT_CERT, value: /etc/millrace/client-tls/tls.crt}
- {name: MILLRACE_CLIENT_KEY, value: /etc/millrace/client-tls/tls.key}
{{- end -}}
{{- end -}}

{{/* A volume with a Secret. Takes the volume's name, the Secret's name and, optionally, the only key to mount. */}}
{{- define "millrace.secretVolume" -}}
- name: {{ index . 0 }}
  secret:
    secretName: {{ index . 1 | quote }}
    defaultMode: 288 # 0440
    {{- range slice . 2 | compact }}
    items:
      - {key: {{ . }}, path: {{ . }}}
    {{- end }}
{{- end -}}

{{/* Takes two maps by the volume's name: its Secret, which may be empty, and the only key to mount, if there is one. */}}
{{- define "millrace.secretVolumes" -}}
{{- $onlyKey := index . 1 -}}
{{- range $volume, $secret := index . 0 }}
{{- if $secret }}
{{ include "millrace.secretVolume" (list $volume $secret (get $onlyKey $volume)) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The mounts of those volumes. Takes the first map. */}}
{{- define "millrace.secretMounts" -}}
{{- range $volume, $secret := . }}
{{- if $secret }}
- {name: {{ $volume }}, mountPath: /etc/millrace/{{ $volume }}, readOnly: true}
{{- end }}
{{- end }}
{{- end -}}
