{{- $gateway := .Values.gateway -}}
# For clients: the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: client
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7654, targetPort: client}
    {{- if .Values.api.enabled }}
    - {name: api, port: 7680, targetPort: api}
    {{- end }}
    {{- if $gateway.inNodes }}
    # A named target port leaves out the pods that an update has not given a gateway yet.
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- if $gateway.sqs.enabled }}
    - {name: sqs, port: 9324, targetPort: sqs}
    {{- end }}
    {{- end }}
---
# The DNS name of each pod. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7654, targetPort: client}
    - {name: metrics, port: 7655, targetPort: metrics}
    - {name: peer, port: 7656, targetPort: peer}
    {{- if $gateway.inNodes }}
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: gateway-metrics, port: 7657, targetPort: gateway-metrics}
    {{- end }}
