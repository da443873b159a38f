package service

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// HEALTH answers with the problems that /healthz lists and one page of the topics that are not ok. A topic is named
// only to a user who may describe it. Problems of the broker as a whole, and the number of problems in other
// topics, need the right to describe the cluster.
var _ = serve(protocol.OpHealth, func(c *call, m *adminwire.Health) (Reply, error) {
	named := func(topic string) bool {
		return (m.Topic == "" || topic == m.Topic) && c.may(protocol.RightDescribe, access.ResourceTopic, topic)
	}
	report := c.Health()
	whole := m.Topic == "" && c.may(protocol.RightDescribe, access.ResourceCluster, "")
	if !whole {
		report = report.Only(named)
	}
	reply := &adminwire.HealthReply{}
	if m.After == "" {
		reply.Problems = report.Problems(named)
	}
	if c.key == health.NoticeCheck {
		namedQueue := func(queue string) bool { return c.may(protocol.RightDescribe, access.ResourceGroup, queue) }
		notices := health.Describe(c.Broker.Warnings(), named, whole)
		reader := health.Reader{Topic: named, Queue: namedQueue, ID: c.mayDescribeID, Content: c.mayRead, Whole: whole}
		notices = append(notices, c.Monitor.Notices(reader)...)
		if whole {
			mayListUsers := c.may(protocol.RightAdmin, access.ResourceCluster, "")
			notices = append(notices, c.Monitor.Credentials().Status().Notices(mayListUsers)...)
		}
		for _, text := range notices {
			reply.Problems = append(reply.Problems, adminwire.HealthProblem{Check: health.NoticeCheck, Text: text})
		}
	}
	size := len(reply.AppendTo(nil))
	for topic, worst := range report.Topics() {
		if topic <= m.After || !named(topic) {
			continue
		}
		if size += 4 + len(topic) + len(worst.State()); size > listBytes || len(reply.Topics) == protocol.MaxListItems {
			reply.More = true
			break
		}
		reply.Topics = append(reply.Topics, adminwire.TopicHealth{Topic: topic, State: worst.State()})
	}
	return reply, nil
})

var _ = serveKey(protocol.OpStats, func(c *call) (Reply, error) {
	items := c.Stats()
	return Counted{&protocol.Stats{Items: items}, len(items)}, nil
})

// CONFIG, LOG_LEVEL and LOG_LINES are decoded by askProcess, which passes them to the process.
func init() {
	for _, op := range []protocol.Opcode{protocol.OpConfig, protocol.OpLogLevel, protocol.OpLogLines} {
		serve(op, func(c *call, args *rawArgs) (Reply, error) {
			reply, items, err := askProcess(c.Process, op, *args)
			if err != nil {
				return nil, err
			}
			return Counted{reply, items}, nil
		})
	}
}

type rawArgs []byte

func (r *rawArgs) Decode(args []byte) error { *r = args; return nil }
