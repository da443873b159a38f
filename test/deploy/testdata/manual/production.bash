# The production page, from top to bottom.

follow production/prepare-the-files
follow production/start-the-nodes
follow production/connect
follow production/connect.2
follow production/back-up
await ssh mq3 'journalctl -u millrace-backup | grep "up to date"'
follow production/back-up.2
follow production/add-a-gateway
follow production/add-a-node
follow production/renew-the-certificates

test "$(millrace consume orders --from start --addr mq4)" = hello
grep UNAUTHENTICATED <(MILLRACE_USER= MILLRACE_PASSWORD_FILE= millrace topics ls 2>&1 || true)
for mechanism in PLAIN SCRAM-SHA-256 SCRAM-SHA-512; do
	kcat -L -m 60 -b mq2:9092 -X security.protocol=sasl_ssl -X ssl.ca.location=prod/client/ca.crt -X sasl.mechanism=$mechanism \
		-X sasl.username=admin -X sasl.password="$(cat prod/client/admin-password)" | grep orders
done

presents() { openssl s_client -connect $1 < /dev/null | openssl x509 | cmp - $2; }
await presents mq1:7654 prod/nodes/mq1/tls.crt
await presents mq1:7656 prod/nodes/mq1/peer.crt
await presents mq2:9092 prod/gateways/mq2/tls.crt
openssl verify -x509_strict -purpose sslserver -CAfile prod/client/ca.crt prod/nodes/mq1/tls.crt
ssh mq2 setpriv --reuid nobody --regid nobody --groups gateway-keys test ! -r /etc/millrace/peer.key

ssh mq1 follow cluster/restart-a-node
promtool check config prometheus.yml
for target in $(grep -o 'mq[0-9]:[0-9]*' prometheus.yml); do
	curl -fsS http://$target/metrics | grep -c ^millrace_
done

# On the machine of the gateway
ssh mq2 follow gateway/monitor-it > /dev/null
ssh mq2 follow gateway/the-gateway-is-unavailable > /dev/null
ssh mq2 follow gateway/clients-get-errors
ssh mq2 follow gateway/requests-wait-for-memory

# An open transaction, whose producer is a Kafka client
millrace user add billing --role producer --new-password prod/client/admin-password
publish_without_end() {
	{ seq 2000; sleep infinity; } | kcat -P -t orders -b mq2:9092 -X transactional.id=billing-1 -X transaction.timeout.ms=600000 \
		-X security.protocol=sasl_ssl -X ssl.ca.location=prod/client/ca.crt -X sasl.mechanism=PLAIN \
		-X sasl.username=billing -X sasl.password="$(cat prod/client/admin-password)"
}
start publish_without_end
await prints billing-1 millrace transactions ls --open
answer abort follow backlog/an-open-transaction-holds-a-partition
await exits 1 prints billing-1 millrace transactions ls --open
