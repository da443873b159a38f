//go:build alerts

package deploy

import (
	"context"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// connectRepeatedly opens a connection after each pause, and sends text. Each stays open for a while.
func (s *site) connectRepeatedly(pause time.Duration, addr, text string) {
	s.every(pause, func() {
		if conn, err := net.DialTimeout("tcp", addr, time.Second); err == nil {
			fmt.Fprint(conn, text)
			time.AfterFunc(10*time.Second, func() { conn.Close() })
		}
	})
}

const plainHTTP = "GET /a/client/that/uses/the/wrong/port/or/protocol HTTP/1.1\r\nHost: localhost\r\n\r\n"

func (s *site) openClient() *client.Client {
	c, err := client.Open(s.t.Context(), s.nodes[0].addr+":7654")
	require.NoError(s.t, err)
	s.t.Cleanup(func() { c.Close() })
	return c
}

var clientFaults = []fault{
	{"no consumers", "QueueWaits GroupLagGrows GroupStands QueueKeepsDiskSpace MessagesExpireSoon MessagesExpireUnsettled",
		nodes(1, "", "$M produce t a; $M consume t -g g -n 1; $M topics create short retention=20s segment_age=5s"), func(s *site) {
			s.sh("$M queues create t q; $M queues create short q retain=no")
			s.sh("$M topics create kept retention=5s; $M queues create kept q; head -c 900000 /dev/urandom > large; $M produce kept --file large --count 20")
			s.feed("$M produce t -")
			s.feed("$M produce short -")
		}},
	{"failing consumers", "MessagesDie MessagesDiscarded RebalanceStorm", nodes(1, "", "$M produce t a; $M queues create t none --dead-letters none"), func(s *site) {
		s.sh("for queue in q none; do $M consume t --queue $queue -n 1 --exec 'exit 65'; done")
		s.repeat(time.Second, "$M consume t -g g --idle 200ms --auto-ack")
	}},
	{"frozen consumers", "SlowConsumers", nodes(1, "", "$M produce t a; head -c 900000 /dev/urandom > large"), func(s *site) {
		var readers []*system.Process
		for range 5 {
			reader := s.spawn("$M consume t --from start --follow")
			system.Await(s.t, "the reader", func() bool { return reader.Stdout.String() != "" })
			readers = append(readers, reader)
		}
		for _, reader := range readers {
			reader.Signal(s.t, syscall.SIGSTOP)
		}
		s.sh("$M produce t --file large --count 30")
	}},
	{"full topic", "QueueStalledByRefusals SchedulesBlocked", nodes(1, "", "$M topics create full max_backlog=1; $M queues create full q; $M produce full a; $M produce t a b"), func(s *site) {
		s.sh("$M cron set full tick '@every 1s'")
		queue, err := s.openClient().Queue("t", "q")
		require.NoError(s.t, err)
		go queue.Work(s.t.Context(), 1, func(ctx context.Context, d *client.Delivery) error {
			return d.Then(ctx, client.Message{Topic: "full"})
		})
	}},
	{"starved broker", "DelaysLate", nodes(1, "", ""), func(s *site) {
		s.repeat(3*time.Second, fmt.Sprintf("$M produce t a --delay 1s; kill -STOP %[1]d; sleep 3; kill -CONT %[1]d", s.nodes[0].Cmd.Process.Pid))
	}},
	{"too much state", "MemoryBudgetFillsUp MemoryBudgetFull SeriesLeftOut", nodes(1, "--limits.state_bytes 1MiB --metrics.detail topic --metrics.max_series 100", ""), func(s *site) {
		s.sh("for i in $(seq 100); do $M topics create t$i -p 4 || break; done")
	}},
	{"too many clients", "ClientMemoryFillsUp", nodes(1, "", "$M queues create t q"), func(s *site) {
		n := s.nodes[0]
		n.env = []string{"GOMEMLIMIT=64MiB"}
		n.restart()
		for range 1700 {
			conn, err := net.Dial("tcp", n.addr+":7680")
			require.NoError(s.t, err)
			s.t.Cleanup(func() { conn.Close() })
			fmt.Fprintf(conn, "GET /v1/topics/t/messages HTTP/1.1\r\nHost: %s\r\nAccept: text/event-stream\r\n\r\n", n.addr)
			time.Sleep(5 * time.Millisecond)
		}
	}},
	{"open transaction", "TransactionHoldsReaders", allPrograms, func(s *site) {
		s.feed("kcat -P -b $GATEWAY -t t -X transactional.id=open -X transaction.timeout.ms=600000")
	}},
	{"silent clients", "Strangers", nodes(1, "", ""), func(s *site) {
		for range 4 {
			s.connectRepeatedly(15*time.Millisecond, s.nodes[0].addr+":7654", "")
		}
	}},
	{"misconfigured clients", "Guessing Denials AuditGaps QuotaThrottling TLSErrors ClusterPeerRefused GatewayKafkaConnectionsFail GatewaySQSAuthFailures", func(s *site) {
		s.secure()
		s.addNodes(3, "")
		s.sh(`umask 077; $M produce t a; $M user add app --role producer --messages 1; $M user token app > token; echo "key a-secret-of-16-bytes $(cat token)" > keys`)
		s.addGateway("--sqs :9324 --sqs-keys keys")
	}, func(s *site) {
		const asApp = `curl --cacert cert -H "Authorization: Bearer $(cat token)" `
		const messages = ` $(yes https://$NODE:7680/v1/topics/t/messages | head -20)`
		s.repeat(time.Second, asApp+messages)
		s.repeat(time.Second, asApp+"-d x"+messages)
		s.sh("umask 077; $M user add former --role producer; $M user token former > revoked; $M user rm former --yes")
		for range 30 { // each refusal is held back
			s.repeat(500*time.Millisecond, "MILLRACE_USER= MILLRACE_PASSWORD_FILE= $M health -a $NODE --token-file revoked")
		}
		s.repeat(time.Second, "curl --aws-sigv4 aws:amz:us-east-1:sqs -u key:outdated -d Action=ListQueues $GATEWAY:9324")
		for _, addr := range []string{s.nodes[0].addr + ":7654", s.nodes[0].addr + ":7656", s.gateway.addr + ":9092"} {
			s.connectRepeatedly(300*time.Millisecond, addr, plainHTTP)
		}
	}},
}
