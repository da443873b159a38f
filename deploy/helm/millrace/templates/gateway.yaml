{{- $gateway := .Values.gateway -}}
{{- if and $gateway.enabled (not (include "millrace.restoring" .)) }}
{{- $broker := include "millrace.name" . }}
{{- $name := printf "%s-gateway" $broker }}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %s has more than 52 characters: choose another release name" $name) }}
{{- end }}
{{- $domain := printf "%s.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $gateways := list }}
{{- range until (int $gateway.replicas) }}
{{- $gateways = append $gateways (printf "%s-%d.%s:9092" $name . $domain) }}
{{- end }}
{{- $keys := include "millrace.sqsKeys" . }}
{{- $upstream := include "millrace.upstream" . | fromYaml }}
{{- /* The volume tls has the nodes' Secret: only its ca.crt, unless the values are from before gatewaySecretName. */ -}}
{{- $sharesKey := and .Values.tls.secretName (not .Values.tls.gatewaySecretName) }}
{{- if and $sharesKey (or .Values.tls.peerSecretName .Values.tls.publicName) }}
{{- fail "the gateways would mount the nodes' key: set tls.gatewaySecretName" }}
{{- end }}
{{- $secrets := dict "tls" $upstream.caSecret "gateway-tls" .Values.tls.gatewaySecretName "sqs" $keys }}
{{- $_ := set $secrets "client-tls" $upstream.clientSecret }}
{{- $clientCA := include "millrace.gatewayClientCA" . }}
{{- $_ := set $secrets "client-ca" $clientCA }}
{{- if and $clientCA (not (or .Values.tls.gatewaySecretName .Values.tls.secretName)) }}
{{- fail "tls.gatewayClientCASecretName needs tls.gatewaySecretName" }}
{{- end }}
{{- $selector := dict "app.kubernetes.io/name" "millrace-gateway" "app.kubernetes.io/instance" .Release.Name }}
# Kafka clients start at this name, and then connect to each pod by its own.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  clusterIP: None
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- if $gateway.sqs.enabled }}
    - {name: sqs, port: 9324, targetPort: sqs}
    {{- end }}
    - {name: metrics, port: 7657, targetPort: metrics}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
---
# A gateway stores nothing. The StatefulSet only gives each pod a stable name.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  replicas: {{ $gateway.replicas }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      {{- include "millrace.podMetadata" (list . $gateway $selector) | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.drain.graceSeconds .Values.drain.timeoutSeconds 5 }}
      {{- include "millrace.pod" (list . $gateway) | nindent 6 }}
      {{- include "millrace.nodeAffinity" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- toYaml $selector | nindent 14 }}
      containers:
        - name: gateway
          {{- include "millrace.container" . | nindent 10 }}
          command: [/millrace-gateway]
          args:
            - --addr={{ $upstream.addr }}
            - --wait=0
            - --kafka=:9092
            - --kafka-advertise=$(POD_NAME).{{ $domain }}:9092
            - --kafka-gateways={{ join "," $gateways }}
            {{- if $gateway.sqs.enabled }}
            - --sqs=:9324
            - --sqs-hosts={{ $name }},{{ $name }}.{{ .Release.Namespace }},{{ $name }}.{{ .Release.Namespace }}.svc,{{ $domain }}
            {{- end }}
            {{- if $keys }}
            - --sqs-keys=/etc/millrace/sqs/sqs-keys
            {{- end }}
            - --http=:7657
            - --drain-grace={{ int .Values.drain.graceSeconds }}s
            - --drain-timeout={{ int .Values.drain.timeoutSeconds }}s
            {{- if not .Values.auth }}
            - --insecure
            {{- end }}
            {{- if .Values.tls.publicName }}
            - --no-routing
            {{- end }}
            {{- with $upstream.ca }}
            - --tls-ca={{ . }}
            {{- end }}
            {{- if .Values.tls.gatewaySecretName }}
            - --listen-cert=/etc/millrace/gateway-tls/tls.crt
            - --listen-key=/etc/millrace/gateway-tls/tls.key
            {{- else if $sharesKey }}
            - --listen-cert=/etc/millrace/tls/tls.crt
            - --listen-key=/etc/millrace/tls/tls.key
            {{- end }}
            {{- if $clientCA }}
            - --listen-client-ca=/etc/millrace/client-ca/ca.crt
            {{- end }}
            {{- range $gateway.args }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "millrace.clientCertificateEnv" $upstream | nindent 12 }}
            {{- include "millrace.items" $gateway.extraEnv | nindent 12 }}
          {{- with $gateway.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            {{- if $gateway.sqs.enabled }}
            - {name: sqs, containerPort: 9324}
            {{- end }}
            - {name: metrics, containerPort: 7657}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            {{- toYaml $gateway.resources | nindent 12 }}
          volumeMounts:
            {{- include "millrace.secretMounts" $secrets | nindent 12 }}
            {{- include "millrace.items" $gateway.extraVolumeMounts | nindent 12 }}
        {{- include "millrace.items" $gateway.extraContainers | nindent 8 }}
      volumes:
        {{- $onlyKey := dict "tls" (ternary "ca.crt" "" (not $sharesKey)) "client-ca" "ca.crt" }}
        {{- include "millrace.secretVolumes" (list $secrets $onlyKey) | nindent 8 }}
        {{- include "millrace.items" $gateway.extraVolumes | nindent 8 }}
{{- end }}
