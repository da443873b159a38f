// Package group implements a consumer group member for package client: it keeps the connection and the membership,
// reads the assigned partitions, and commits offsets.
//
// Heartbeats come from their own goroutine, so that a slow handler does not cost the membership. A loop that never
// returns would then keep its partitions for ever, so the member gives them up after MaxHold.
//
// A member keeps its epoch when it reconnects, so a frozen node could forward an old commit much later. Commits are
// therefore monotonic unless the program moves back. A sequence number would order those too, but would have to survive
// a failover.
package group

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Config configures a group member.
type Config struct {
	Group       string
	Topics      []string
	Name        string              // of the member, for display
	From        protocol.Position   // start of partitions without a committed offset
	Instance    string              // static membership; empty = none
	Patient     bool                // the coordinator waits for the member to release a partition
	Manual      bool                // no automatic commits
	Credit      int                 // bytes that the broker may send ahead
	commitPause time.Duration       // between automatic commits
	hasHandler  bool                // it is a member of Work, whose calls go on without a connection while the lease lasts
	Drain       time.Duration       // time limit for leaving
	Session     time.Duration       // requested session timeout; 0 = the broker's default
	Hold        time.Duration       // how long the loop may hold a batch without progress; 0 = forever
	Stops       map[string][]uint64 // by topic and partition: the offsets at which reading stops

	// Load returns the offset that the application has stored for a partition; see client.ResumeFrom. It may be nil.
	Load func(ctx context.Context, topic string, partition uint32, key string) (uint64, error)

	// The GroupHooks of package client. Each may be nil.
	Assigned func(topic string, partitions []uint32)
	Revoking func(topic string, partitions []uint32)
	Lost     func(topic string, partitions []uint32)
}

// MinCredit is the smallest credit window of a partition, in bytes.
const MinCredit = 64 << 10

// ErrFenced reports that the member no longer owns a partition. It matches protocol.Fenced.
var ErrFenced = fmt.Errorf("client: the member no longer owns the partition: %w", protocol.Fenced)

// ErrStuck reports that the member left its group, because the loop held a batch too long without taking a record.
var ErrStuck = errors.New("client: the loop held a batch for longer than MaxHold, so its member left the group")

// stop returns the offset at which reading a partition stops, or protocol.NoStop.
func (c *Config) stop(topic string, partition uint32) uint64 {
	if list := c.Stops[topic]; uint64(partition) < uint64(len(list)) {
		return list[partition]
	}
	return protocol.NoStop
}

// CommitError reports that a commit did not take effect, or that its outcome is unknown. Package client documents it.
type CommitError struct {
	Topic     string
	Partition uint32
	Epoch     uint32 // the member's owner epoch; 0 = the member does not own the partition
	Offset    uint64
	Sent      bool  // true = the outcome is unknown; false = the commit had no effect
	Err       error // ErrFenced, another refusal, the context's error, or ErrClosed
}

// Error names the position and the cause.
func (e *CommitError) Error() string {
	what := "not committed"
	if e.Sent {
		what = "commit outcome unknown"
	}
	return fmt.Sprintf("client: %s/%d@%d: %s: %v", e.Topic, e.Partition, e.Offset, what, e.Err)
}

// Is matches protocol.UnknownOutcome.
func (e *CommitError) Is(target error) bool {
	return e.Sent && target == error(protocol.UnknownOutcome)
}

// Unwrap returns the cause.
func (e *CommitError) Unwrap() error { return e.Err }

// Batches starts a member and iterates over its batches; see client.Group.Batches. It calls entered before the first
// batch, and left after the member has ended.
func Batches(ctx context.Context, peer *wire.Peer, cfg *Config, entered, left func(*Member)) iter.Seq2[*Batch, error] {
	return func(yield func(*Batch, error) bool) {
		if err := ctx.Err(); err != nil {
			yield(nil, err)
			return
		}
		if cfg.Load != nil { // a batch could not leave out dead letters
			yield(nil, &protocol.Error{Code: protocol.BadRequest, Detail: "Batches cannot be used with ResumeFrom",
				Hint: "call Group.Work instead"})
			return
		}
		m := start(peer, cfg)
		entered(m)
		defer left(m)
		defer m.shutdown()
		for {
			b, err := m.take(ctx)
			if !yield(b, err) || err != nil && !isDamage(err) {
				return
			}
		}
	}
}

// isDamage reports whether err is a *wire.CorruptError or *wire.RemovedError, which do not end the member.
func isDamage(err error) bool {
	var damage *wire.CorruptError
	var removed *wire.RemovedError
	return errors.As(err, &damage) || errors.As(err, &removed)
}
