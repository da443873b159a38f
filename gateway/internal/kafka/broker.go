package kafka

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const clientName = "millrace-gateway kafka"

// broker is the connection to the broker of one Kafka client, logged in as that client's user. In a cluster it goes to
// any node, which forwards requests for partitions that it does not lead. It is safe for concurrent use.
type broker struct {
	*native.Conn
	transport *upstream.Conn // for the login
	refs      atomic.Int32
	leaders   leaders

	offsetsDenied atomic.Bool  // the user lacks the right describe
	offsetsRetry  atomic.Int64 // Unix nanoseconds before which a Fetch sends no OFFSETS
}

// connect opens a connection to the broker for one Kafka client, unless the memory for clients is used up. The caller
// must release the connection. Without authentication no login follows, so direct connections to partition leaders are
// enabled at once (see route).
func (s *Server) connect(ctx context.Context) (*broker, error) {
	if err := s.clients().Admit(clientmem.NewClient); err != nil { // many clients may have been accepted at once
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	nc, err := s.config.Broker.ConnectPatiently(ctx)
	if err != nil {
		return nil, fmt.Errorf("connecting to the broker: %w", err)
	}
	link, err := native.Connect(ctx, nc, clientName)
	if err != nil {
		return nil, fmt.Errorf("connecting to the broker: %w", err)
	}
	b := &broker{Conn: link, transport: nc, leaders: leaders{server: s, lock: make(chan struct{}, 1), links: map[uint64]*native.Conn{}}}
	if !nc.NeedsAuth() {
		b.route(upstream.Credentials{})
	}
	return b.retain(), nil
}

// retain keeps the connection open until release, even after its client has disconnected. A forwarded SCRAM login cannot be
// repeated, so this is the only way to act for such a client later.
func (b *broker) retain() *broker {
	b.refs.Add(1)
	return b
}

// release drops one reference taken by connect or retain. The last one closes the connection.
func (b *broker) release() {
	if b.refs.Add(-1) == 0 {
		b.Close()
	}
}

// reply is the payload of a response.
type reply interface{ Decode([]byte) error }

// ask sends the request m to the broker and decodes the response with into. Both may be nil. A successful change of a
// topic is also counted in Server.topicChanges, which makes producers read their topic settings again.
//
// Just after the process was suspended, ask refuses a request that removes data: the client may have given up long ago,
// and the request could hit data that is newer than the request.
func (b *broker) ask(ctx context.Context, op protocol.Opcode, flags uint16, key string, m native.Message, into reply) error {
	_, listed := binding.Rules[op]
	// A commit is exempt, because a member's commit has an owner epoch that fences it.
	destructive := listed && op != protocol.OpCommit
	if destructive && b.leaders.server.suspension.Recent(time.Now()) {
		return binding.ErrLeaderResumed
	}
	payload, err := b.Ask(ctx, op, flags, key, m)
	switch op {
	case protocol.OpTopicCreate, protocol.OpTopicDefine, protocol.OpTopicAlter, protocol.OpTopicRedefine, protocol.OpTopicDelete:
		if err == nil {
			b.leaders.server.topicChanges.Add(1)
		}
	}
	if err != nil || into == nil {
		return err
	}
	return into.Decode(payload)
}

// eachTopic calls visit for the topics that the user may describe, in the order of their names. It skips the topic in
// which the gateway stores configs.
func (b *broker) eachTopic(ctx context.Context, visit func(protocol.TopicSummary) error) error {
	for after := ""; ; {
		var page protocol.TopicListReply
		if err := b.ask(ctx, protocol.OpTopicList, 0, "", &protocol.TopicList{After: after}, &page); err != nil {
			return err
		}
		for _, t := range page.Items {
			after = t.Name
			if t.Name == kafkawire.ConfigTopic {
				continue
			}
			if err := visit(t); err != nil {
				return err
			}
		}
		if !page.More || len(page.Items) == 0 {
			return nil
		}
	}
}
