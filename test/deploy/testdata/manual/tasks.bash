# An admin's everyday commands on a cluster.

found_cluster
follow cluster/check-the-cluster
follow cluster/compare-the-replicas
follow cluster-failures/handle-cluster-failures
ssh mq1 follow operations/a-wrong-clock
ssh mq1 line security/commands-on-a-node 1

# Logins and rights
millrace user rm shop --yes
rm shop.token
follow security/give-an-application-a-login
follow security/limit-a-user
follow security/change-an-applications-password
millrace produce orders again --user shop2 --password-file shop2.password
follow security/grant-rights

# Definitions
line deployment/definitions-in-a-file 1
printf '[topic emails]\n' >> shop.conf
line deployment/definitions-in-a-file 2
exits 8 line deployment/definitions-in-a-file 4
line deployment/definitions-in-a-file 3
line deployment/definitions-in-a-file 4
(
	unset "${!MILLRACE_@}"
	start line deployment/definitions-in-a-file 5
	await millrace topics show emails
	stop
)

# Queues and groups
# This stand-in keeps the token that the Secret would get.
kubectl() { (umask 077; echo "${5#--from-literal=token=}" > keda.token); }
follow deployment/with-keda
prints '"demand"' curl -fsS --cacert prod/client/ca.crt -H "Authorization: Bearer $(cat keda.token)" \
	https://mq1:7680/v1/topics/emails/queues/mailer
millrace produce emails welcome
follow backlog/find-the-cause
millrace queues set emails mailer max_attempts=1
millrace consume emails --queue mailer -n 1 --exec false || true
await prints emails/0@0 millrace dlq ls emails --queue mailer
prints emails/0@0 follow backlog/jobs-become-dead-letters
follow backlog/a-queue-keeps-disk-space
follow backlog/delayed-or-recurring-jobs-are-late
millrace consume orders --group billing --from start -n 2
follow backlog/a-group-lags

# The HTTP API under another name
millrace cluster issue prod --renew --name mq.example.com
scp prod/nodes/mq1/tls.crt prod/nodes/mq1/millrace.conf mq1:/etc/millrace/
ssh mq1 systemctl restart millrace
cp prod/client/ca.crt .
prints orders curl --cacert ca.crt -H "Authorization: Bearer $(cat shop.token)" https://mq.example.com:7680/v1/topics

# Replicas. Without balancing, orders/0 stays on mq1 to mq3.
ssh mq1 'echo "cluster.balance = off" >> /etc/millrace/millrace.conf; millrace reload'
follow production/add-a-node
follow cluster/balance-the-nodes
follow cluster/move-replicas-or-remove-a-node
exits 1 prints mq2 millrace cluster status

ssh mq1 '(umask 077; echo a-new-password > new.password); follow cluster/reset-a-lost-password'
await millrace topics ls --password-file $MACHINES/mq1/home/new.password
