package peer

import (
	"bufio"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/bench/gauge"
)

const idleClients = 1000

var (
	httpIdleTable  = ScaleTable{"waiting long polls | partitions | the broker's memory | before them", []func(*trial) string{longPolls(1), longPolls(16)}}
	kafkaIdleTable = ScaleTable{"idle Kafka consumers | the gateway's peak memory | its median", []func(*trial) string{idleConsumers}}
	sqsIdleTable   = ScaleTable{"waiting receives | the gateway's peak memory", []func(*trial) string{waitingReceives}}
)

// with runs a row while p runs.
func (t *trial) with(p Peer, row func(*Process) string) string {
	process := get(p.Start(Strongest, t.dir))
	defer process.Stop()
	defer p.Close()
	must(p.Prepare(ForLog))
	return row(process)
}

func (p *Process) residentMiB() int { return int(get(gauge.ReadResident(p.PID())) / mib) }

// longPolls also checks that one message answers all polls.
func longPolls(partitions int) func(*trial) string {
	return func(t *trial) string {
		p := &httpAPI{millracePeer: newMillraceWithAPI()}
		p.partitions = partitions
		return t.with(p, func(broker *Process) string {
			before, polls := broker.residentMiB(), make([]*bufio.Reader, t.scaled(idleClients))
			for i := range polls {
				polls[i] = bufio.NewReader(get(p.sockets.dial(p.api, "GET "+topicPath+"/messages?wait=5m HTTP/1.1\r\nHost: localhost\r\n\r\n")))
			}
			t.until(time.Second, func() bool { return t.stat(p.clients[0], "subscriptions") >= len(polls)*partitions })
			t.sleep(2 * time.Second)
			waiting := broker.residentMiB()
			must(get(p.Batch(0))([][]byte{[]byte("x")}))
			for _, in := range polls {
				must(readHTTP(in))
			}
			return fmt.Sprintf("%d | %d | %d MiB | %d MiB", len(polls), partitions, waiting, before)
		})
	}
}

// idleConsumers makes each consumer the only member of its group, so that it reads every partition.
func idleConsumers(t *trial) string {
	const together, messages = 50, 100
	p, n := newKafkaGateway(), t.scaled(idleClients)
	p.partitions = 12
	return t.with(p, func(gateway *Process) string {
		must(get(p.Batch(0))(slices.Repeat([][]byte{make([]byte, 100)}, messages)))
		for i := 0; i < n; i += together {
			var starting []*kgo.Client
			for j := i; j < min(i+together, n); j++ {
				starting = append(starting, get(p.open(kgo.ConsumeTopics(p.topic), kgo.ConsumerGroup(fmt.Sprint("group", j)))))
			}
			for _, c := range starting {
				must(pollRecords(c, messages, func([]byte) {}))
			}
		}
		samples := make([]int, 120) // Go collects an idle heap only every two minutes
		for i := range samples {
			t.sleep(time.Second)
			samples[i] = gateway.residentMiB()
		}
		slices.Sort(samples)
		return fmt.Sprintf("%d, each with %d partitions | %d MiB | %d MiB", n, p.partitions, slices.Max(samples), samples[len(samples)/2])
	})
}

func waitingReceives(t *trial) string {
	p, n := &webQueue{millracePeer: newMillraceWithAPI()}, t.scaled(idleClients)
	return t.with(p, func(gateway *Process) string {
		admin, answers := get(p.open()), make(chan error, n)
		for range n {
			go func() { answers <- p.post("ReceiveMessage", `{"WaitTimeSeconds":20}`, nil) }()
		}
		t.until(time.Second, func() bool {
			mustEqual("receives that have ended", len(answers), 0)
			return int(get(admin.DescribeSubscription(t.ctx, millraceTopic, "sqs")).Consumers) == n
		})
		peak := gateway.peakMiB()
		for range n {
			must(p.post("SendMessage", `{"MessageBody":"x"}`, nil))
			must(<-answers)
		}
		return fmt.Sprintf("%d | %d MiB", n, peak)
	})
}
