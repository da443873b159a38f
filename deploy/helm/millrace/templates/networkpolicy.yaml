{{- /* Selects pods of this release. Takes the root context and the values of their label app.kubernetes.io/name. */ -}}
{{- define "millrace.podSelector" -}}
podSelector:
  matchLabels:
    app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
  matchExpressions:
    - {key: app.kubernetes.io/name, operator: In, values: {{ rest . | toJson }}}
{{- end -}}

{{- $policy := .Values.networkPolicy -}}
{{- range $limit := list "clients" "monitoring" "limitEgress" "egress" }}
{{- if and (get $policy $limit) (not $policy.enabled) }}
{{- fail (printf "networkPolicy.%s needs networkPolicy.enabled=true" $limit) }}
{{- end }}
{{- end }}
{{- if $policy.enabled }}
{{- if and $policy.egress (not $policy.limitEgress) }}
{{- fail "networkPolicy.egress needs networkPolicy.limitEgress=true" }}
{{- end }}
{{- $name := include "millrace.name" . }}
{{- $nodes := include "millrace.podSelector" (list . "millrace") | fromYaml }}
{{- $gateways := include "millrace.podSelector" (list . "millrace-gateway") | fromYaml }}
{{- $all := include "millrace.podSelector" (list . "millrace" "millrace-gateway" "millrace-backup" "millrace-outbox" "millrace-job") | fromYaml }}
{{- $namespace := list (dict "podSelector" dict) }}
{{- $clients := append ($policy.clients | default $namespace) $all }}
{{- $monitoring := append ($policy.monitoring | default $namespace) $all }}
# Closes all ports of the release's pods but health and metrics. The policies below open further ones.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  {{- toYaml $all | nindent 2 }}
  policyTypes: [Ingress{{ if $policy.limitEgress }}, Egress{{ end }}]
  ingress:
    - ports: [{port: 7655}, {port: 7657}, {port: 7658}, {port: 7659}]
      from:
        {{- toYaml $monitoring | nindent 8 }}
  {{- if $policy.limitEgress }}
  egress:
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    # A policy sees the port of the pod behind a Service, which for OpenShift's DNS is not 53.
    - ports: [{port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]
      to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: openshift-dns}}}]
    - to:
        {{- list $all | toYaml | nindent 8 }}
    {{- include "millrace.items" $policy.egress | nindent 4 }}
  {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  {{- toYaml $nodes | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7656}]
      from:
        {{- list $nodes | toYaml | nindent 8 }}
    - ports: [{port: 7654}, {port: 7680}{{ if .Values.gateway.inNodes }}, {port: 9092}, {port: 9324}{{ end }}]
      from:
        {{- toYaml $clients | nindent 8 }}
{{- if .Values.gateway.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  {{- toYaml $gateways | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9092}, {port: 9324}]
      from:
        {{- toYaml $clients | nindent 8 }}
{{- end }}
{{- end }}
