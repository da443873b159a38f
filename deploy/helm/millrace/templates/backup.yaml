{{- $backup := .Values.backup -}}
{{- if and $backup.store (not $backup.enabled) }}
{{- fail "backup.store needs backup.enabled=true; to turn the backup off, clear backup.store too" }}
{{- end }}
{{- if and $backup.enabled (not (include "millrace.restoring" .)) }}
{{- $broker := include "millrace.name" . }}
{{- $name := printf "%s-backup" $broker }}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %s has more than 52 characters: choose another release name" $name) }}
{{- end }}
{{- $login := ternary ($backup.loginSecretName | default (include "millrace.secretName" .)) "" .Values.auth }}
{{- $upstream := include "millrace.upstream" . | fromYaml }}
{{- $secrets := dict "login" $login "tls" $upstream.caSecret "client-tls" $upstream.clientSecret }}
{{- /* Kubernetes refuses to add or remove the claim templates of a StatefulSet. */ -}}
{{- $hasVolume := or (not $backup.store) $backup.keepVolume }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if .spec.volumeClaimTemplates }}
{{- $hasVolume = true }}
{{- else if $hasVolume }}
{{- fail (printf "the running backup cannot be given a volume: run kubectl delete statefulset %s -n %s, and upgrade again" $name $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- $selector := dict "app.kubernetes.io/name" "millrace-backup" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: backup
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: metrics, port: 7658, targetPort: metrics}
---
# A store has one writer, and a StatefulSet never runs two pods of one name.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
spec:
  replicas: 1
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      {{- include "millrace.podMetadata" (list . $backup $selector) | nindent 6 }}
    spec:
      {{- include "millrace.pod" (list . $backup) | nindent 6 }}
      {{- include "millrace.nodeAffinity" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "millrace.container" . | nindent 10 }}
          command: [/millrace-gateway]
          args:
            - cluster
            - backup
            - {{ printf "--follow=%s" ($backup.store | default "/data") | quote }}
            - --every={{ $backup.every }}
            - --keep={{ $backup.keep }}
            - --http=:7658
            {{- if .Values.tls.publicName }}
            - --no-routing
            {{- end }}
            {{- range $backup.args }}
            - {{ . | quote }}
            {{- end }}
          # Variables and not flags, so that a restore with kubectl exec has them too.
          env:
            - {name: MILLRACE_ADDR, value: "{{ $upstream.addr }}"}
            {{- if $login }}
            - {name: MILLRACE_USER, value: admin}
            - {name: MILLRACE_PASSWORD_FILE, value: /etc/millrace/login/admin-password}
            {{- end }}
            {{- with $upstream.ca }}
            - {name: MILLRACE_TLS_CA, value: "{{ . }}"}
            {{- end }}
            {{- include "millrace.clientCertificateEnv" $upstream | nindent 12 }}
            {{- include "millrace.items" $backup.extraEnv | nindent 12 }}
          envFrom:
            {{- with $backup.secretName }}
            - secretRef:
                name: {{ . | quote }}
            {{- end }}
            {{- include "millrace.items" $backup.extraEnvFrom | nindent 12 }}
          ports:
            - {name: metrics, containerPort: 7658}
          resources:
            {{- toYaml $backup.resources | nindent 12 }}
          volumeMounts:
            {{- if $hasVolume }}
            - {name: store, mountPath: /data}
            {{- end }}
            {{- include "millrace.secretMounts" $secrets | nindent 12 }}
            {{- include "millrace.items" $backup.extraVolumeMounts | nindent 12 }}
        {{- include "millrace.items" $backup.extraContainers | nindent 8 }}
      volumes:
        {{- include "millrace.secretVolumes" (list $secrets (dict "login" "admin-password" "tls" "ca.crt")) | nindent 8 }}
        {{- include "millrace.items" $backup.extraVolumes | nindent 8 }}
  {{- if $hasVolume }}
  volumeClaimTemplates:
    - metadata:
        name: store
      spec:
        {{- include "millrace.claim" $backup.storage | nindent 8 }}
  {{- end }}
{{- end }}
