package kafka

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics. A share session
// subscribes to each partition as a pool consumer: the broker reports what is ready, and leases records only when
// asked.

// resubscribePause is the least time between two attempts to subscribe to a partition.
const resubscribePause = 250 * time.Millisecond

type sharePartitionID struct {
	topic  [16]byte
	number int32
}

// sharePartition is a partition of a share session. Its locks outlast its subscriptions.
type sharePartition struct {
	id     sharePartitionID
	topic  *shareTopic
	index  int  // in topic.partitions
	wanted bool // the client fetches from it

	locks        recordLocks
	generation   uint32      // of the queue that granted them
	last         lockedRange // the newest that the client got
	acknowledged uint64      // the number of the last request with acknowledgements

	poolState
	joining chan poolJoin // capacity 1; nil unless a subscription is being started
	tried   time.Time     // when the last one was
	err     error         // why there is none
}

// poolState is a subscription and what the broker has reported on it.
type poolState struct {
	handle  *native.Partition
	sub     *native.Subscription
	ready   [protocol.Lanes]uint32
	known   bool // ready was reported
	asking  bool // a request for messages is unanswered
	turn    bool // other consumers wait until it asks or passes
	late    bool // its last records arrived after their response, and were given back
	suspect bool // the next message is leased only alone, usually because it is on its last attempt

	flags      uint32    // of the last request
	asked      time.Time // when that was sent
	passedOver uint64    // the number of the first request that had no room for its next record; 0 = none
}

// askedAlone reports whether the last request was for a message that needs a response of its own.
func (p *poolState) askedAlone() bool { return p.flags&protocol.CreditSuspect != 0 }

// poolJoin is the result of an attempt to subscribe.
type poolJoin struct {
	handle *native.Partition
	sub    *native.Subscription
	reply  protocol.QueueSubscribeReply
	err    error
}

func (j poolJoin) close() {
	native.Unsubscribe(j.sub)
	j.handle.Close()
}

// due reports whether to start a subscription to the partition: it has none, none is being started, and the last
// attempt was at least resubscribePause ago.
func (p *sharePartition) due() bool {
	return p.sub == nil && p.joining == nil && time.Since(p.tried) >= resubscribePause
}

// passTurn declines the broker's offer of messages, so that other consumers of the queue need not wait for this one.
func (p *sharePartition) passTurn() {
	if p.turn {
		p.turn = false
		p.sub.Request(0, protocol.CreditCancel)
	}
}

// startJoin subscribes in the background, so that a partition without a leader does not hold up the others. The
// session keeps its leases, except those after the last record that the client got.
func (s *shareSession) startJoin(p *sharePartition) {
	m := protocol.PoolSubscribe{Lease: p.last.lease, Offset: p.last.end}
	m.Consumer, m.Holder, m.Flags = s.consumer, s.holder, protocol.QueueBatches
	name, result := p.topic.name, make(chan poolJoin, 1)
	p.joining, p.tried = result, time.Now()
	s.starter.running.Go(func() {
		s.starter.slots <- struct{}{}
		defer func() { <-s.starter.slots }()
		ctx, cancel := context.WithTimeout(s.ctx, subscribeTimeout)
		defer cancel()
		var j poolJoin
		err := retrier{ctx, time.Now().Add(subscribeTimeout)}.retry(func() error {
			j = s.join(ctx, name, p.id, m)
			return j.err
		})
		j.err = err
		result <- j
		concurrent.Wake(s.starter.finished)
	})
}

// join makes one attempt to open a partition and subscribe to the group's queue in it. The client names the topic by
// its ID, so a topic that was created again under the same name is refused. join runs in the background, and so uses no
// field that the session's lock guards.
func (s *shareSession) join(ctx context.Context, topic string, id sharePartitionID, m protocol.PoolSubscribe) (j poolJoin) {
	b := s.conn.broker
	if id.number < 0 {
		return poolJoin{err: kerr.UnknownTopicOrPartition}
	}
	j.handle, j.err = b.open(ctx, partitionName{topic, id.number})
	if j.err != nil {
		return j
	}
	current, err := b.topicID(ctx, topic)
	if err == nil && topicUUID(current) != id.topic { // it was deleted and created again
		err = kerr.UnknownTopicID
	}
	if err == nil {
		m.Spec.Name = s.group
		j.sub, j.reply, err = j.handle.JoinPool(ctx, s.inbox, m)
	}
	// The leader has not yet noticed the end of the last subscription, so the error must be one that is retried.
	if errors.Is(err, protocol.Fenced) {
		err = kerr.NotLeaderForPartition
	}
	if err != nil {
		j.close()
		return poolJoin{err: err}
	}
	return j
}

// adopt installs the subscription that startJoin has made in the background, or records its error. It does nothing
// while the attempt is still running. If the queue was created again since the last subscription, the partition's old
// locks are forgotten.
func (s *shareSession) adopt(p *sharePartition) {
	if len(p.joining) == 0 {
		return
	}
	j := <-p.joining
	p.joining, p.err = nil, j.err
	if j.err != nil {
		return
	}
	if j.reply.Generation != p.generation { // a new queue uses the same lease numbers again
		p.generation, p.locks, p.last = j.reply.Generation, recordLocks{}, lockedRange{}
	}
	p.topic.setLockDuration(j.reply)
	p.handle, p.sub = j.handle, j.sub
	s.bySub[p.sub] = p
	if err := p.sub.Err(); err != nil { // accept has ignored the subscription until now
		s.disconnect(p, err)
	}
}

// disconnect ends the partition's subscription.
func (s *shareSession) disconnect(p *sharePartition, why error) {
	delete(s.bySub, p.sub)
	poolJoin{handle: p.handle, sub: p.sub}.close()
	p.poolState, p.err = poolState{}, why
}

// setLockDuration records the queue's lease duration, which Kafka calls the lock duration, from a reply to a
// subscription. The longest value so far is kept too, because records that were leased before a change keep their old
// duration.
func (t *shareTopic) setLockDuration(reply protocol.QueueSubscribeReply) {
	t.lock = time.Duration(reply.VisibilityMillis) * time.Millisecond
	t.longestLock = max(t.longestLock, t.lock)
}

// readLockDuration reads a queue's current lease duration, which can be changed while a session runs. Describing the
// queue would need a further right, so it subscribes briefly under another consumer ID and takes the duration from the
// reply. After an error the duration stays as it was.
func (s *shareSession) readLockDuration(ctx context.Context, t *shareTopic) {
	i := slices.IndexFunc(t.partitions, func(p *sharePartition) bool { return p.sub != nil })
	if i < 0 {
		return
	}
	m := protocol.PoolSubscribe{Lease: math.MaxUint64}
	m.Consumer, m.Flags = s.consumer^2, protocol.QueueDetached
	if j := s.join(ctx, t.name, t.partitions[i].id, m); j.err == nil {
		t.setLockDuration(j.reply)
		j.close()
	}
}

// accept applies what the broker has sent: errors, reports of ready messages, and leased records. The records go to the
// response a. They are given back to the queue if a has no room for them, or is nil because no request is waiting.
func (s *shareSession) accept(deliveries []native.Delivery, a *acquisition) {
	s.unread.Add(-int64(len(deliveries)))
	for i := range deliveries {
		d := &deliveries[i]
		switch p := s.bySub[d.Sub]; {
		case p == nil:
			// The subscription has ended, or has not been adopted yet.
		case d.Err != nil:
			s.disconnect(p, d.Err)
		case d.Flags&protocol.DeliverStatus != 0:
			p.report(&d.Status)
			if a != nil && d.Status.Flags&protocol.PoolAnswer != 0 {
				// A partition that has answered while the response was waiting for it is no longer late.
				p.late = p.late && !a.awaited[p]
				a.noteAnswer(p, d.Status.Flags)
			}
		default:
			surplus := d.Grants
			if a != nil {
				surplus = a.take(p, d)
			}
			// Records that came after their response make the next one wait longer for the partition; see waitForLate.
			p.late = len(surplus) > 0 && (a == nil || !a.awaited[p])
			p.giveBack(surplus)
		}
		d.Free()
	}
}

// report applies a status from the broker: how many messages each lane has ready, whether the broker is waiting for
// this consumer, and whether the last request is now answered.
func (p *sharePartition) report(status *protocol.PoolStatus) {
	t := p.topic
	t.strict, t.fair = status.Flags&protocol.PoolStrict != 0, status.Flags&protocol.PoolFair != 0
	p.ready, p.known = status.Ready, true
	if t.fair {
		p.ready = t.rounds.Report(p.index, status)
	}
	// With PoolTurn, other consumers wait until this one asks or passes. It passes below if the client does not fetch
	// from the partition.
	p.turn = p.turn || status.Flags&protocol.PoolTurn != 0
	if status.Flags&protocol.PoolAnswer != 0 {
		p.asking = false
		// Each request for a suspect is followed by a normal one, so that many suspects do not hold up other partitions.
		p.suspect = status.Flags&protocol.PoolSuspect != 0 && !p.askedAlone()
	}
	if !p.wanted {
		p.passTurn()
	}
}

// addLock records a range that the client gets. It also keeps the newest range, with which a new subscription tells the
// broker which leases the client has seen.
func (p *sharePartition) addLock(r lockedRange) {
	p.locks.add(r)
	if r.lease > p.last.lease || r.lease == p.last.lease && r.end > p.last.end {
		p.last = r
	}
}

// giveBack returns leased records to the queue that the client has not seen, for example because the response was full.
// Unlike a nack, that uses up none of their attempts. It does not wait for the answer: if the subscription ends first,
// the next one releases the records.
func (p *sharePartition) giveBack(grants []protocol.Grant) {
	for chunk := range slices.Chunk(grants, settleChunk) {
		items := make([]protocol.SettleItem, len(chunk))
		for i, g := range chunk {
			items[i] = protocol.SettleItem{Verb: protocol.SettleRelease, Lease: g.Lease, Base: g.Base, Records: g.Records}
		}
		p.sub.StartSettle(items)
	}
}
