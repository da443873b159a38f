# Gateways that are started by hand.

# Without authentication and TLS
printf 'listen.client = :7654\nlisten.insecure = on\n' > open.conf
scp millrace.deb open.conf mq1:
ssh mq1 'apt install -y ./millrace.deb; cat open.conf >> /etc/millrace/millrace.conf; systemctl restart millrace'
millrace produce orders hello --addr mq1

start follow gateway/run-a-separate-gateway
await prints orders kcat -L -b 127.0.0.1:9092
stop
ssh mq1 'systemctl stop millrace; rm -r /etc/millrace /etc/default /var/lib/millrace'

# With both
found_cluster
millrace cluster issue prod --gateway gw1
cp prod/client/ca.crt ca.pem
cp prod/gateways/gw1/tls.crt gateway.pem
cp prod/gateways/gw1/tls.key gateway-key.pem
kafka_over_tls() {
	kcat -L -b gw1:9092 -X security.protocol=sasl_ssl -X ssl.ca.location=ca.pem -X sasl.mechanism=PLAIN \
		-X sasl.username=admin -X sasl.password="$(cat prod/client/admin-password)"
}
without_login() {
	unset "${!MILLRACE_@}"
	"$@"
}

start without_login follow gateway/serve-other-machines
await prints orders kafka_over_tls
stop

start without_login follow gateway/run-several-gateways
await prints 'at gw1:9092' kafka_over_tls
stop

start follow gateway/give-sqs-clients-access-keys
create_queue() {
	curl -fsS --aws-sigv4 aws:amz:us-east-1:sqs --user "$(cut -d ' ' -f 1,2 sqs-keys | tr ' ' :)" \
		--cacert ca.pem --connect-to ::127.0.0.1: -H 'X-Amz-Target: AmazonSQS.CreateQueue' -H 'Content-Type: application/x-amz-json-1.0' \
		-d '{"QueueName": "jobs"}' http://sqs.example.com:9324/
}
await prints QueueUrl create_queue
stop

printf 'storage.data_dir = data\nauth = on\nlisten.client = :7654\ntls.cert = gateway.pem\ntls.key = gateway-key.pem\n' > millrace.conf
millrace user add admin --role admin --new-password prod/client/admin-password --data-dir data
start without_login follow gateway/run-it-in-the-brokers-process
await kafka_over_tls
curl -fsS http://127.0.0.1:7657/readyz
stop
