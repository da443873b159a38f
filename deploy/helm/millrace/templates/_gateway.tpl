{{/* The parts of the gateways in the nodes (gateway.inNodes), and those that they share with separate gateways. */}}

{{/* The Secret with the access keys of SQS clients, if there is one. */}}
{{- define "millrace.sqsKeys" -}}
{{- $sqs := .Values.gateway.sqs -}}
{{- if $sqs.enabled -}}
{{- if and .Values.auth (not $sqs.secretName) -}}
{{- fail "gateway.sqs.enabled needs gateway.sqs.secretName, a Secret with the key sqs-keys" -}}
{{- end -}}
{{- $sqs.secretName -}}
{{- end -}}
{{- end -}}

{{/* The Secret whose ca.crt must have signed the certificates of the gateways' clients, if there is one. */}}
{{- define "millrace.gatewayClientCA" -}}
{{- $name := .Values.tls.gatewayClientCASecretName | default .Values.tls.clientCASecretName | default "" -}}
{{- if ne $name "none" -}}
{{- $name -}}
{{- end -}}
{{- end -}}

{{/* The Secrets that a node mounts for its gateway, by the volume's name. */}}
{{- define "millrace.nodeGatewaySecrets" -}}
{{- $tls := .Values.tls -}}
{{- $clientCA := include "millrace.gatewayClientCA" . -}}
{{- if and $clientCA (not $tls.secretName) -}}
{{- fail "with gateway.inNodes, a client authority needs tls.secretName" -}}
{{- end -}}
{{- if and $tls.gatewaySecretName (not $tls.secretName) -}}
{{- fail "gateway.inNodes uses the nodes' certificate, so Kafka clients would have no TLS: set tls.secretName" -}}
{{- end -}}
{{- if and $tls.publicName (not $tls.gatewaySecretName) -}}
{{- fail (printf "Kafka clients connect to each pod by its name, which a public certificate lacks: set tls.gatewaySecretName to a certificate for *.%s and the client Service" (include "millrace.domain" .)) -}}
{{- end -}}
sqs: {{ include "millrace.sqsKeys" . | quote }}
gateway-client-ca: {{ $clientCA | quote }}
gateway-tls: {{ if $tls.publicName }}{{ $tls.gatewaySecretName | quote }}{{ else }}""{{ end }}
{{- end -}}

{{/* The arguments of a node with a gateway. It finds the other gateways itself, so scaling restarts no pod. */}}
{{- define "millrace.nodeGatewayArgs" -}}
{{- $gateway := .Values.gateway -}}
{{- $secrets := include "millrace.nodeGatewaySecrets" . | fromYaml -}}
{{- $name := include "millrace.name" . -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
- server
- --from-node
{{- /* With these flags, it takes no TLS from the node, so the client authority is given too. */}}
{{- if .Values.tls.secretName }}
{{- $volume := ternary "tls" "gateway-tls" (empty (get $secrets "gateway-tls")) }}
- --listen-cert=/etc/millrace/{{ $volume }}/tls.crt
- --listen-key=/etc/millrace/{{ $volume }}/tls.key
{{- end }}
{{- if get $secrets "gateway-client-ca" }}
- --listen-client-ca=/etc/millrace/gateway-client-ca/ca.crt
{{- end }}
{{- if $gateway.sqs.enabled }}
- --sqs=:9324
- --sqs-hosts={{ list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) .Values.tls.publicName | compact | join "," }}
{{- end }}
{{- if $secrets.sqs }}
- --sqs-keys=/etc/millrace/sqs/sqs-keys
{{- end }}
{{- range $gateway.args }}
- {{ . | quote }}
{{- end }}
{{- end -}}
