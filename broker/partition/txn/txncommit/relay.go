package txncommit

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// relayTimeout bounds one attempt to relay outputs. It covers the election of a new leader of the target.
	relayTimeout = 10 * time.Second
	// relayPause is the first pause after a failed attempt. It doubles up to env.RetryPause.
	relayPause = 20 * time.Millisecond
	// stuckAfter is how long a target may fail before the health report names it.
	stuckAfter = 30 * time.Second
)

// ErrTargetDeleted is the error of a Relay whose target topic no longer exists.
var ErrTargetDeleted = errors.New("the target topic was deleted")

// Relay calls Receive on a target partition, which another node may lead.
type Relay func(ctx context.Context, to txn.Target, d *txn.Delivery) error

// Relays delivers the outputs of all partitions of a node. It is safe for concurrent use.
type Relays struct {
	starting *wait.Pool[route]
	bytes    atomic.Int64 // of all relay queues
}

// NewRelays returns Relays without work.
func NewRelays() *Relays { return &Relays{starting: wait.NewPool[route]()} }

// route is the outputs of one source for one target.
type route struct {
	from *Service
	to   txn.Target
}

// stall is why outputs do not reach a target.
type stall struct {
	to    txn.Target
	since int64 // steady time
	cause error
}

func (s *stall) Error() string {
	return fmt.Sprintf("target %s/%d does not accept the messages of decided transactions: %v", s.to.Topic, s.to.Partition, s.cause)
}

// Run delivers the outputs of decided transactions until ctx ends. Each route has a goroutine while it has outputs,
// so a failed target delays no other.
func (r *Relays) Run(ctx context.Context, relay Relay) {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.starting.Filled:
		}
		for _, l := range r.starting.Take() {
			running.Go(func() { l.run(ctx, relay) })
		}
	}
}

// startRoute asks Relays.Run for a goroutine that delivers this partition's pending messages to the target, unless one
// is already running. An entry in x.routes, even a nil one, says that it is.
func (x *State) startRoute(to txn.Target) {
	if _, running := x.routes[to]; running {
		return
	}
	if x.routes == nil {
		x.routes = make(map[txn.Target]*stall)
	}
	x.routes[to] = nil
	x.service.relays.starting.Put(route{x.service, to})
}

// run delivers the messages of decided transactions from one source partition to one target, in order, until none is
// left, the source is retired or ctx ends. A decided transaction must not be lost, so a failure is retried with growing
// pauses. Only if the target's topic was deleted are the messages dropped.
func (l route) run(ctx context.Context, relay Relay) {
	concurrent.GrowStackTo8KiB() // for an append to the target
	s := l.from
	d := txn.Delivery{Source: txn.Source{Topic: s.log.Topic.ID(), Partition: s.log.Number}}
	for pause := relayPause; ctx.Err() == nil; {
		st := s.host.Lock()
		d.Parcels = st.Transactions().next(l.to, s.log.Retired())
		decided := st.Transactions().decided
		st.Unlock()
		if len(d.Parcels) == 0 {
			return
		}
		began := s.log.Node.Clock.Steady()
		err := l.attempt(ctx, relay, &d, decided)
		if errors.Is(err, ErrTargetDeleted) {
			s.log.Node.Counts.OutputsDropped.Add(uint64(len(d.Parcels)))
			s.log.Node.Log.Warn("messages of transactions are dropped because their topic was deleted", "topic", s.log.Topic.Name(), "partition", s.log.Number,
				"target", l.to.Topic, "transactions", len(d.Parcels))
			err = nil
		}
		switch {
		case err == nil:
			pause = relayPause
			boundary.Reached("txn-relayed")
			st = s.host.Lock()
			st.MarkDirty()
			st.Transactions().finish(l.to, d.Parcels)
			st.Transactions().updateGauges(s.log.Retired())
			st.Unlock()
		case ctx.Err() == nil:
			if s.log.Failed(err) {
				st = s.host.Lock()
				st.Transactions().fail(&stall{l.to, began, err})
				st.Unlock()
			}
			_ = concurrent.Sleep(ctx, pause) // the loop checks ctx
			pause = min(2*pause, env.RetryPause)
		}
	}
}

// attempt makes one try, within relayTimeout, to deliver d to the route's target. It first waits until the source's log
// is committed up to the index decided, because a transaction that a crash could still undo must not reach its target.
func (l route) attempt(ctx context.Context, relay Relay, d *txn.Delivery, decided uint64) error {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	if err := l.from.log.AwaitCommit(ctx, decided); err != nil {
		return err
	}
	boundary.Reached("txn-decided")
	return relay(ctx, l.to, d)
}

// LogDone appends a TXN_DONE record for the deliveries that have finished since the last one, so that a restart does
// not send them again. The next transaction would carry that record, and maintenance calls this in case none comes.
// After a failure the next call tries again.
func (s *Service) LogDone() {
	st := s.host.Lock()
	defer st.Unlock()
	x := st.Transactions()
	records, frames := txn.AppendDone(nil, x.unlogged)
	if frames == 0 {
		return
	}
	if _, err := s.appender.Append(appender.State, false, storage.Entry{Run: protocol.Run{Bytes: records, Frames: frames}}); err == nil {
		x.unlogged = nil
	}
}

// Pending is the number of decided transactions whose messages have not all arrived.
func (s *Service) Pending() uint64 { return uint64(s.pending.Load()) }

// PendingBytes is what the pending transactions of all partitions count toward their limit.
func (r *Relays) PendingBytes() int64 { return r.bytes.Load() }

// Stuck returns why a target has failed for stuckAfter, or nil. It takes no lock.
func (s *Service) Stuck() error {
	if oldest := s.stalled.Load(); oldest != nil && s.log.Node.Clock.Steady()-oldest.since >= int64(stuckAfter) {
		return oldest
	}
	return nil
}

// Arrival returns a channel that is closed when a transaction has no pending output or the partition is retired, or nil
// if it has none now.
func (s *Service) Arrival(serial uint64) <-chan struct{} {
	st := s.host.Lock()
	defer st.Unlock()
	return st.Transactions().arrival(serial)
}
