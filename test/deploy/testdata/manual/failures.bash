# The runbooks for lost disks and machines. deploy/runbooks runs them under load.

found_cluster
crash() { ssh $1 'kill -9 $(cat $MACHINE/units/millrace.pid); await exits 1 systemctl status millrace'; }

crash mq3
follow cluster/replace-a-disk
test "$(millrace consume orders --from start --addr mq3)" = hello

crash mq2
crash mq3
follow cluster/lose-a-majority
follow cluster/lose-a-majority.2
test "$(millrace consume orders --from start)" = hello
millrace restore survivor.tar restored

millrace cluster issue prod --node mq4
scp -r millrace.deb prod/nodes/mq4 mq4:
ssh mq4 'apt install -y ./millrace.deb && install -m 640 -g millrace mq4/* /etc/millrace/'
follow cluster/add-a-node
crash mq3
follow cluster/replace-a-dead-node
exits 1 prints mq3 millrace cluster status

ssh mq1 systemctl stop millrace
ssh mq1 follow backup/back-up-the-last-survivor
