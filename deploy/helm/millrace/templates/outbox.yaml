{{- $outbox := .Values.outbox -}}
{{- if and $outbox.enabled (not (include "millrace.restoring" .)) }}
{{- if not $outbox.secretName }}
{{- fail "outbox.enabled needs outbox.secretName, a Secret with the key database-url, and with auth also password" }}
{{- end }}
{{- $name := printf "%s-outbox" (include "millrace.name" .) }}
{{- $upstream := include "millrace.upstream" . | fromYaml }}
{{- /* The volume outbox has all keys, so that the connection string can name a further one, such as the database's authority. */}}
{{- $secrets := dict "outbox" $outbox.secretName "tls" $upstream.caSecret "client-tls" $upstream.clientSecret }}
{{- $selector := dict "app.kubernetes.io/name" "millrace-outbox" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: outbox
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: metrics, port: 7659, targetPort: metrics}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  replicas: {{ $outbox.replicas }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      {{- include "millrace.podMetadata" (list . $outbox $selector) | nindent 6 }}
    spec:
      {{- include "millrace.pod" (list . $outbox) | nindent 6 }}
      {{- include "millrace.nodeAffinity" . | nindent 6 }}
      containers:
        - name: outbox
          {{- include "millrace.container" . | nindent 10 }}
          command: [/millrace-gateway]
          args:
            - outbox
            - relay
            - --database-url-file=/etc/millrace/outbox/database-url
            - --http=:7659
            {{- if .Values.tls.publicName }}
            - --no-routing
            {{- end }}
            {{- range $outbox.args }}
            - {{ . | quote }}
            {{- end }}
          env:
            - {name: MILLRACE_ADDR, value: "{{ $upstream.addr }}"}
            {{- if .Values.auth }}
            - {name: MILLRACE_USER, value: {{ $outbox.user | default "relay" | quote }}}
            - {name: MILLRACE_PASSWORD_FILE, value: /etc/millrace/outbox/password}
            {{- end }}
            {{- with $upstream.ca }}
            - {name: MILLRACE_TLS_CA, value: "{{ . }}"}
            {{- end }}
            {{- include "millrace.clientCertificateEnv" $upstream | nindent 12 }}
            {{- include "millrace.items" $outbox.extraEnv | nindent 12 }}
          {{- with $outbox.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 7659}
          # Not /healthz: a restart does not help rows that wait for the broker or the database.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
          resources:
            {{- toYaml $outbox.resources | nindent 12 }}
          volumeMounts:
            {{- include "millrace.secretMounts" $secrets | nindent 12 }}
            {{- include "millrace.items" $outbox.extraVolumeMounts | nindent 12 }}
        {{- include "millrace.items" $outbox.extraContainers | nindent 8 }}
      volumes:
        {{- include "millrace.secretVolumes" (list $secrets (dict "tls" "ca.crt")) | nindent 8 }}
        {{- include "millrace.items" $outbox.extraVolumes | nindent 8 }}
{{- end }}
