# The runbooks that restart the nodes or change their credentials. deploy/runbooks runs them under load.

# The cluster begins with only a secret between its nodes.
follow production/prepare-the-files
sed -i /^cluster.tls_/d prod/nodes/*/millrace.conf
follow production/start-the-nodes
follow production/connect
mv prod first
export MILLRACE_TLS_CA=first/client/ca.crt MILLRACE_PASSWORD_FILE=first/client/admin-password

follow cluster/turn-on-tls-between-nodes
for node in mq1 mq2 mq3; do
	await prints 'millrace peer CA' eval "curl -ksv https://$node:7656 2>&1 || true"
done

follow cluster/change-the-secret
exits 1 cmp -s $MACHINES/mq1/etc/millrace/cluster-secret prod/authority/cluster-secret

millrace cluster prepare next mq1 mq2 mq3 --open-metrics
cp first/client/admin-password prod/client
follow cluster/change-the-authority
set -a; . next/client/client.env; set +a

# The restarts show that the nodes' user can read the new files.
follow cluster/upgrade
test "$(millrace consume orders --from start)" = hello

# A reader's shell has no -e. The upgrade must still stop at a wait that gives up, before it restarts a node.
running=$(cat $MACHINES/mq?/units/millrace.pid)
echo 'no_such_key = 1' | ssh mq1 'cat >> /etc/millrace/millrace.conf'
sed -i 's/--retry [0-9]*/--retry 1/' $MACHINES/blocks/cluster/upgrade $MACHINES/blocks/cluster/restart-a-node
exits 22 bash -c "source $MACHINES/machines.bash; follow cluster/upgrade"
exits 22 ssh mq1 'set +e; follow cluster/restart-a-node'
test "$(cat $MACHINES/mq?/units/millrace.pid)" = "$running"
