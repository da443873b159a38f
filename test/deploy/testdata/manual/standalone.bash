# One broker, from its installation to its conversion into a cluster's first node. Everything runs on mq1.

scp millrace.deb mq1:millrace_1_amd64.deb

ssh mq1 '
	mount -t tmpfs tmpfs /usr/local/bin
	tar -c -C $MACHINES/bin millrace millrace-gateway | gzip -1 > millrace_1_linux_amd64.tar.gz
	sha256sum *.tar.gz > SHA256SUMS
	PATH=/usr/local/bin:$PATH
	start follow production/archive
	await /usr/local/bin/millrace produce hello world
	stop
	rm -r data *.tar.gz'

ssh mq1 '
	follow production/debian-package
	await prints broker kcat -L -b 127.0.0.1:9092
	millrace topics create orders --partitions 2 segment_bytes=64KiB
	millrace produce orders hello

	follow operations/run-it-as-a-service > /dev/null
	follow operations/change-the-configuration
	follow operations/stop-or-restart.2
	follow operations/check-its-health
	follow operations/check-its-health.2
	follow operations/find-and-disconnect-a-client
	follow operations/a-broker-is-down > /dev/null
	follow operations/a-full-disk
	follow operations/a-failing-disk > /dev/null
	follow operations/read-the-log
	follow operations/report-a-bug
	follow operations/stop-or-restart
	await exits 1 systemctl status millrace
	systemctl start millrace'

# Backups
ssh mq1 '
	follow backup/write-an-archive
	start line backup/back-up-continuously 2
	await millrace backups verify /mnt/backup
	stop
	follow backup/check-a-store
	millrace topics rm orders --yes
	follow backup/restore-a-topic
	test "$(millrace consume orders --from start)" = hello

	systemctl stop millrace
	rm -r /var/lib/millrace/*
	follow backup/restore 2>&1 | grep "run: chown -R 990 /var/lib/millrace"
	systemctl start millrace
	test "$(millrace consume orders --from start)" = hello

	line backup/restore-to-a-point-in-time 1
	rm -r data

	# The store has no point at the times of the examples.
	sed -i "s/--at [^ ]*/--at $(date -u +%FT%T.%NZ)/" $MACHINES/blocks/backup/restore-to-a-point-in-time
	line backup/restore-to-a-point-in-time 2
	line backup/restore-to-a-point-in-time 3
	test "$(millrace consume orders.before --from start)" = hello'

# A lost segment
ssh mq1 '
	for batch in 1 2 3 4; do
		head -c 48k /dev/urandom | base64 | millrace produce orders --partition 1
	done
	systemctl stop millrace
	segments=(/var/lib/millrace/topics/orders.????????????????/1/*.wal)
	rm ${segments[1]}
	systemctl start millrace
	exits 1 line repair/find-the-damage 1
	line repair/find-the-damage 2
	exits 6 line repair/find-the-damage 3
	answer yes follow repair/run-the-repair
	systemctl start millrace
	millrace health
	millrace produce orders --partition 1 repaired'

# Authentication
ssh mq1 '
	follow security/the-first-admin
	echo "auth = on" >> /etc/millrace/millrace.conf
	systemctl start millrace
	millrace topics rm orders.before --yes --user admin --password-file admin.password
	grep UNAUTHENTICATED <(millrace topics ls --user admin --password-file <(echo wrong) 2>&1 || true)
	follow security/read-the-audit-log'

# The page leaves out its second command if the broker has a user admin, so start again without one.
follow production/prepare-the-files
scp -r prod/nodes/mq1 mq1:
ssh mq1 '
	systemctl stop millrace
	millrace user add second --role admin --data-dir /var/lib/millrace --new-password admin.password 2>&1 | grep "run: chown"
	rm /var/lib/millrace/ACCESS*
	install -m 640 -g millrace mq1/* /etc/millrace/
	rm -r mq1
	follow cluster/convert-a-standalone-broker'
follow production/start-the-nodes
set -a; . prod/client/client.env; set +a
prints repaired millrace consume orders --from start --addr mq3
