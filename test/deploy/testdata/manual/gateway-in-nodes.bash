# The package's drop-in on a prepared cluster: from a separate gateway, to a further node, and back.

kafka() {
	kcat -b "$@" -X security.protocol=sasl_ssl -X ssl.ca.location=prod/client/ca.crt -X sasl.mechanism=SCRAM-SHA-256 \
		-X sasl.username=admin -X sasl.password="$(cat prod/client/admin-password)"
}

found_cluster
follow production/add-a-gateway
echo separate | kafka mq2:9092 -P -t orders

follow production/serve-kafka-clients
for node in mq1 mq2 mq3; do
	await prints ' 3 brokers:' kafka $node:9092 -L
	curl -fsS http://$node:7657/readyz
done
echo inside | kafka mq1:9092 -P -t orders
test "$(kafka mq3:9092 -C -t orders -e | sort | xargs)" = 'hello inside separate'
exits 1 kcat -L -m 2 -b mq1:9092

# The running nodes find the gateway of a new one.
follow production/add-a-node
ssh mq4 'mkdir -p /etc/systemd/system/millrace.service.d && ln -s /usr/share/millrace/gateway.conf /etc/systemd/system/millrace.service.d/'
ssh mq4 follow cluster/restart-a-node
await prints 'at mq4:9092' kafka mq1:9092 -L

follow production/renew-the-certificates
presents() { openssl s_client -connect $1 < /dev/null | openssl x509 | cmp - $2; }
await presents mq1:9092 prod/nodes/mq1/tls.crt

ssh mq2 rm /etc/systemd/system/millrace.service.d/gateway.conf
ssh mq2 follow cluster/restart-a-node
await prints ' 3 brokers:' kafka mq1:9092 -L
ssh mq2 systemctl start millrace-gateway
test "$(kafka mq2:9092 -C -t orders -e | wc -l)" = 3
