# The backups of a cluster, and the runbooks that restore them.

found_cluster
millrace topics create invoices --partitions 3
millrace queues create invoices billing
millrace produce invoices --key k saved

follow cluster/backup-and-restore
millrace topics rm invoices --yes
millrace produce invoices --key k recent
follow cluster/restore-a-deleted-topic
test "$(millrace consume invoices --from start | xargs)" = "saved recent"

STORE=/mnt/backup
start line backup/back-up-continuously 1
await millrace backups verify $STORE
BEFORE=$(date -u +%FT%T.%NZ)
millrace queues purge invoices billing --yes
follow cluster/undo-a-purge
test "$(millrace consume invoices.before --queue billing -n 1 --format %v)" = saved
stop

# The same machines become the second site, which has another password and another authority.
for node in mq1 mq2 mq3; do
	ssh $node 'systemctl stop millrace; rm -r /etc/millrace /etc/default /var/lib/millrace'
done
mv prod first
follow production/prepare-the-files
follow production/start-the-nodes
set -a; . prod/client/client.env; set +a
cp -a $STORE $MACHINES/mq1/mnt
ssh mq1 chown -R millrace: $STORE
follow cluster/start-on-a-second-site
follow cluster/start-on-a-second-site.2
test "$(millrace consume orders --from start)" = hello
curl -fsS --cacert prod/client/ca.crt -H "Authorization: Bearer $(cat shop.token)" https://mq2:7680/v1/topics
