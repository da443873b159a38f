# A standalone broker loses the outcome of a transaction.

scp millrace.deb mq1:millrace_1_amd64.deb
ssh mq1 '
	follow production/debian-package
	millrace topics create orders --partitions 2
	seq 96 | millrace produce orders --partition 1
	publish_without_end() {
		{ seq 2000; sleep infinity; } | kcat -P -b 127.0.0.1:9092 -t orders -p 1 -X transactional.id=shop -X transaction.timeout.ms=30000
	}
	start publish_without_end
	await prints shop millrace transactions ls --topic orders
	systemctl stop millrace-gateway
	systemctl stop millrace
	kill -9 -- -$started

	rm -r /var/lib/millrace/topics/_millrace.transactions.*
	systemctl start millrace
	millrace produce orders --partition 1 later
	await prints "doubt" millrace transactions ls --topic orders # after its timeout

	answer abort follow repair/end-transactions-in-doubt
	test "$(millrace consume orders --from start | tail -n 2 | xargs)" = "96 later"'
