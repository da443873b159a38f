// Package raw has the calls of the Go client that only millrace's own programs need, such as the command line, the
// HTTP API and the benchmarks. It is not for applications, and can change in any release.
package raw

import (
	"context"
	"iter"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Client is a client with the methods of this package.
type Client struct {
	*client.Client
}

// Of adds the methods of this package to a client. It makes no connection.
func Of(c *client.Client) Client { return Client{c} }

// Ask sends a request that package client has no method for, such as those of package protocol/adminwire, and decodes
// the response. ask is nil for a request without arguments, and answer is nil for an empty response. A request that is
// unsafe to repeat is not retried.
//
// Errors: the broker's error; UnknownOutcome if the connection ended before the response.
func (c Client) Ask(
	ctx context.Context, op protocol.Opcode, key string,
	ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error },
) error {
	return wire.LinkOf(c.Client).Ask(ctx, op, key, ask, answer)
}

// AskWithFlags is Ask for a request that has flags, arguments and a response.
func (c Client) AskWithFlags(
	ctx context.Context, op protocol.Opcode, flags uint16, key string,
	ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error },
) error {
	reply, err := wire.LinkOf(c.Client).Request(ctx, op, flags, key, ask.AppendTo(nil))
	if err != nil {
		return err
	}
	return answer.Decode(reply)
}

// AlterAndDiscard is AlterSubscription, or with complete DeclareSubscription, for a user who has confirmed that the
// waiting jobs which the new filter excludes get no dead letters.
func (c Client) AlterAndDiscard(ctx context.Context, topic string, spec protocol.SubscriptionSpec, complete bool) (protocol.SubscriptionInfo, error) {
	flags := protocol.SubscriptionAlter | protocol.SubscriptionDiscard
	if complete {
		flags |= protocol.SubscriptionComplete
	}
	tagged := settingrules.WithTaggedFilter(spec)
	if _, err := wire.LinkOf(c.Client).Request(ctx, protocol.OpSubscriptionCreate, flags, topic, tagged.AppendTo(nil)); err != nil {
		return protocol.SubscriptionInfo{}, err
	}
	info, err := c.DescribeSubscription(ctx, topic, spec.Name)
	return info, rpc.UnknownOutcome(err) // a refusal would deny the change
}

// RescheduleMany sends SCHEDULE_CANCEL_MANY or SCHEDULE_MOVE_MANY, and returns the indexes for which it took effect. It
// retries after an unknown outcome, which it then returns as unanswered: that is the outcome of the other tickets.
func (c Client) RescheduleMany(
	ctx context.Context, op protocol.Opcode, topic string, ask *protocol.ScheduleTickets,
) (done []uint64, unanswered, err error) {
	var reply protocol.ScheduleTicketsReply
	unanswered, err = wire.LinkOf(c.Client).Reschedule(ctx, op, 0, topic, ask.AppendTo(nil), &reply)
	return reply.Indexes, unanswered, err
}

// Frames yields the whole frames of one partition (OfPartition; default 0) that hold records between From and Until.
// The first frame may start before From and the last may end after Until. MaxRecords stops after the frame that reaches
// it. Control records are omitted, and LZ4, DEFLATE and Kafka batches are yielded decompressed. A frame is valid until
// the next iteration. Otherwise Frames behaves like Read.
func (c Client) Frames(ctx context.Context, topic string, opts ...client.ReadOption) iter.Seq2[protocol.Frame, error] {
	cfg, err := reader.NewConfig(topic, opts)
	if err != nil {
		return func(yield func(protocol.Frame, error) bool) { yield(nil, err) }
	}
	cfg.One = true
	return reader.Frames(ctx, wire.PeerOf(c.Client), cfg)
}

// NoSettleBatching sends one pipelined SETTLE request per message instead of batching them. It is slower, and exists
// for benchmarks that compare brokers message by message.
func NoSettleBatching() client.QueueOption {
	return func(c *queue.Config) error {
		c.Single = true
		return nil
	}
}

// SkipAsCommitted consumes a batch as a transaction does whose commit succeeds, and sends nothing. It is for tests of a
// member against a scripted broker.
func SkipAsCommitted(ctx context.Context, b *client.GroupBatch) (consumed bool, err error) {
	batch := (*group.Batch)(b)
	in, err := group.NewInput(batch)
	if err != nil {
		return false, err
	}
	for range in.Records(batch, func() bool { return true }, new(atomic.Uint64)) {
	}
	if _, consumed, err = in.Offset(ctx); err == nil {
		in.Committed()
	}
	return consumed, err
}
