# The outbox relay, beside a cluster.

found_cluster
source postgres.env
createdb shop
follow outbox/start-a-relay
(umask 077; echo "postgres://postgres@/shop?host=$PGHOST" > db.url)

start follow outbox/start-a-relay.2
await curl -fsS http://127.0.0.1:7659/healthz
psql shop -c "INSERT INTO millrace_outbox (seq, topic, message) OVERRIDING SYSTEM VALUE VALUES (1017, 'sales', 'malformed')"
await prints 1017 psql shop -c 'SELECT seq FROM millrace_outbox WHERE refusal IS NOT NULL'
psql shop -c "UPDATE millrace_outbox SET message = '{\"value\": \"corrected\", \"id\": \"sale-1\"}'"
prints 1017 follow outbox/rows-were-refused
await prints corrected millrace consume sales --from start

follow outbox/add-partitions
prints "partitions +24" millrace topics show sales
stop
