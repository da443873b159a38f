package kafka

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	openingEpoch = 0
	closingEpoch = -1

	maxSessionMemberID = 36 // bytes, as in Kafka

	// Bytes that are kept from the budget. A session's size includes freeLocks records, so that it makes progress
	// when the budget is exhausted.
	shareSessionSize   = 4 << 10
	sharePartitionSize = 2 << 10
	freeLocks          = 16

	// reviewInterval is how often a session reads the lock durations again and forgets expired locks.
	reviewInterval = 10 * time.Second
)

// shareSession is a member of a share group on one connection. It is a pool consumer of the group's queue in each of
// its partitions, on the client's own connections to the broker.
type shareSession struct {
	conn          *conn
	group, member string
	holder        string // its name in traces and lists of workers
	consumer      uint64
	began         time.Time
	ctx           context.Context // ends with the session
	cancel        context.CancelFunc
	memory        readAhead
	inbox         *native.Inbox
	starter       starter
	idle          *time.Timer  // runs serveIdle
	busy          atomic.Bool  // a request is in progress, and will empty the inbox
	unread        atomic.Int64 // deliveries that are in the inbox or about to enter it

	mu           sync.Mutex // held during a request
	epoch        int32      // of the next request
	requests     uint64
	topicTurn    uint64 // chooses the topic that is asked first
	outOfTurn    bool   // the last response began with a partition that had been passed over
	lastResponse lastResponse
	topics       []*shareTopic
	partitions   map[sharePartitionID]*sharePartition
	bySub        map[*native.Subscription]*sharePartition
	kept         int // bytes from conn.keep
	reviewed     time.Time
}

// shareTopic is a queue that a session consumes.
type shareTopic struct {
	id         [16]byte
	name       string // empty until the ID is resolved
	partitions []*sharePartition

	lock        time.Duration // the queue's visibility
	longestLock time.Duration // that it has had during the session
	recordSize  int           // bytes, on average in the last delivery; 0 before the first

	strict, fair bool
	lanes        jobwire.LaneScheduler
	rounds       jobwire.Rounds
	next         [protocol.Lanes]int // the partition that is asked first
}

// enterShareSession returns the connection's share session, locked for one request, or opens one for openingEpoch. As
// in Kafka, each further request must have the next epoch, which reveals a lost request. The caller calls leave.
func (c *conn) enterShareSession(group, member *string, epoch int32) (*shareSession, error) {
	if group == nil || *group == "" || member == nil || *member == "" || len(*member) > maxSessionMemberID {
		return nil, refuse(kerr.InvalidRequest, "the request needs a group ID, and a member ID of 1 to %d bytes", maxSessionMemberID)
	}
	if c.share == nil || c.share.group != *group || c.share.member != *member {
		if epoch != openingEpoch {
			return nil, refuse(kerr.ShareSessionNotFound, "the member has no share session on this connection")
		}
		if err := c.openShareSession(*group, *member); err != nil {
			return nil, err
		}
	}
	s := c.share
	s.mu.Lock()
	if epoch != openingEpoch && epoch != closingEpoch && epoch != s.epoch {
		defer s.mu.Unlock()
		return nil, refuse(kerr.InvalidShareSessionEpoch, "the share session's epoch is %d, not %d", s.epoch, epoch)
	}
	// While busy is set, the request handles the broker's messages instead of serveIdle.
	s.busy.Store(true)
	// The epoch wraps from its maximum to 1.
	s.epoch = epoch%math.MaxInt32 + 1
	s.requests++
	// Records that arrived between two requests have no response to go in, and are given back.
	s.accept(s.inbox.Take(), nil)
	return s, nil
}

// openShareSession replaces the connection's session.
func (c *conn) openShareSession(group, member string) error {
	if err := (&protocol.SubscriptionSpec{Name: group}).Check(); err != nil {
		return refuse(kerr.InvalidRequest, "%v", err)
	}
	c.dropShareSession()
	if !c.keep(shareSessionSize) {
		return errShareMemory
	}
	s := &shareSession{
		conn: c, group: group, member: member,
		holder:     shareHolder(c.clientID, member),
		consumer:   rand.Uint64() | 1,
		began:      time.Now(),
		reviewed:   time.Now(),
		memory:     readAhead{conn: c},
		inbox:      native.NewInbox(),
		starter:    starter{slots: make(chan struct{}, maxStarting), finished: make(chan struct{}, 1)},
		partitions: map[sharePartitionID]*sharePartition{},
		bySub:      map[*native.Subscription]*sharePartition{},
		kept:       shareSessionSize,
	}
	s.ctx, s.cancel = context.WithCancel(c.ctx)
	s.idle = time.AfterFunc(idleTimeout, s.serveIdle)
	s.inbox.Allocate = s.memory.allocate
	s.inbox.Admit = func(*native.Delivery) {
		s.unread.Add(1)
		s.wakeIdle()
	}
	c.share = s
	return nil
}

var errShareMemory = refuse(kerr.ShareSessionLimitReached, "the gateway has no memory for the share session (--kafka-memory)")

// shareHolder makes a valid name of a worker. Clients often have the same ID, so it includes the member's.
func shareHolder(client, member string) string {
	name := client[:min(len(client), protocol.MaxHolder/2)] + "/" + member
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || r == unicode.ReplacementChar {
			return '?'
		}
		return r
	}, name)
}

// leave ends the request that enterShareSession began, and unlocks the session. Until the next request, ready messages
// are left to other consumers. The partitions and the memory that the session no longer needs are released.
func (s *shareSession) leave() {
	defer s.mu.Unlock()
	s.busy.Store(false)
	s.decline()
	s.memory.endLoan()
	s.removeUnused()
	s.reserve(0)
}

// wakeIdle schedules serveIdle, which handles messages from the broker between the client's requests. It does nothing
// during a request, which handles them itself, or after the session has ended.
func (s *shareSession) wakeIdle() {
	if !s.busy.Load() && s.ctx.Err() == nil {
		s.idle.Reset(time.Millisecond) // by then a fast client is back
	}
}

// serveIdle runs on a timer to handle what the broker sends between the client's requests, so that other consumers do
// not wait for this one (see decline). If the session is locked, it does not block, and is scheduled again unless a
// request is in progress.
func (s *shareSession) serveIdle() {
	if !s.mu.TryLock() {
		s.wakeIdle()
		return
	}
	defer s.mu.Unlock()
	if s.ctx.Err() == nil {
		s.decline()
	}
}

// decline leaves the ready messages to other consumers while the client is not fetching. It also replaces the
// subscriptions that have ended, since leases outlast them only briefly.
func (s *shareSession) decline() {
	s.accept(s.inbox.Take(), nil)
	for _, p := range s.partitions {
		s.adopt(p)
		p.passTurn()
		// Only a partition whose records the client holds needs a subscription before the next request.
		if p.locks.records == 0 || !repeatable(p.err) {
			continue
		}
		if p.due() {
			s.startJoin(p)
		}
		// Come back to adopt the new subscription, or to try again.
		s.idle.Reset(resubscribePause)
	}
	if s.unread.Load() > 0 {
		s.wakeIdle()
	}
}

// reserve adjusts the session's memory reservation to cover its partitions, the records that it holds and n more
// records. It reports false, and changes nothing, if the budget has no room. reserve(0) only returns what is no longer
// needed.
func (s *shareSession) reserve(n int) bool {
	for _, p := range s.partitions {
		n += p.locks.records
	}
	// The first freeLocks records need no further memory, so an open session can take some even if the budget is full.
	size := shareSessionSize + len(s.partitions)*sharePartitionSize + max(n-freeLocks, 0)*lockSize
	if size > s.kept && !s.conn.keep(size-s.kept) {
		return false
	}
	if size < s.kept {
		s.conn.unkeep(s.kept - size)
	}
	s.kept = size
	return true
}

// add makes a partition one that the session fetches from.
func (s *shareSession) add(id sharePartitionID) error {
	if p := s.partitions[id]; p != nil {
		p.wanted = true
		return nil
	}
	if len(s.partitions) == protocol.MaxSubscriptions {
		return refuse(kerr.InvalidRequest, "a share session has at most %d partitions", protocol.MaxSubscriptions)
	}
	if !s.conn.keep(sharePartitionSize) {
		return errShareMemory
	}
	s.kept += sharePartitionSize
	i := slices.IndexFunc(s.topics, func(t *shareTopic) bool { return t.id == id.topic })
	if i < 0 {
		i = len(s.topics)
		s.topics = append(s.topics, &shareTopic{id: id.topic})
	}
	t := s.topics[i]
	p := &sharePartition{id: id, topic: t, index: len(t.partitions), wanted: true}
	t.partitions = append(t.partitions, p)
	s.partitions[id] = p
	return nil
}

// resolveTopics looks up the names of topics that the client has added by their IDs, because the broker opens topics by
// name. The partitions of a topic that is not found get an error, and are tried again after resubscribePause.
func (s *shareSession) resolveTopics(ctx context.Context) {
	unnamed := map[[16]byte]*shareTopic{}
	for _, t := range s.topics {
		if t.name == "" && t.partitions[0].due() {
			unnamed[t.id] = t
		}
	}
	if len(unnamed) == 0 {
		return
	}
	err := s.conn.describeAll(ctx, func(found adminwire.TopicReplicas) error {
		if t := unnamed[topicUUID(found.ID)]; t != nil {
			t.name = found.Name
			delete(unnamed, t.id)
		}
		return nil
	})
	if err == nil && len(unnamed) > 0 {
		err = errUnknownTopicID
		s.conn.warn("cannot serve a ShareFetch", "group", s.group, err)
	}
	for _, t := range unnamed {
		for _, p := range t.partitions {
			p.err, p.tried = err, time.Now()
		}
	}
}

// removeUnused drops the partitions that the client has forgotten, once it holds none of their records.
func (s *shareSession) removeUnused() {
	s.topics = slices.DeleteFunc(s.topics, func(t *shareTopic) bool {
		t.partitions = slices.DeleteFunc(t.partitions, func(p *sharePartition) bool {
			unused := !p.wanted && !p.asking && p.joining == nil && p.locks.records == 0
			if unused {
				s.disconnect(p, nil)
				delete(s.partitions, p.id)
			}
			return unused
		})
		// The remaining partitions have moved in the list, and may have memory for locks to give back.
		for i, p := range t.partitions {
			p.index = i
			p.locks.shrink()
		}
		return len(t.partitions) == 0
	})
}

// review does the session's periodic upkeep, at most once in reviewInterval. It reads each queue's lease duration
// again, since an operator may have changed it. It also forgets the locks that have long expired, which would otherwise
// stay in memory for records that the client never acknowledges.
func (s *shareSession) review(ctx context.Context) {
	if time.Since(s.reviewed) < reviewInterval {
		return
	}
	s.reviewed = time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.conn.broker.waitForLeaders(leaderWait))
	defer cancel()
	native.InParallel(len(s.topics), 1, func(i int) {
		t := s.topics[i]
		s.readLockDuration(ctx, t)
		for _, p := range t.partitions {
			p.locks.expire(time.Since(s.began) - t.longestLock - time.Minute) // a failover can extend a lease
		}
	})
}

// lockMillis is the shortest lock duration of the session's queues, since a response has room for only one.
func (s *shareSession) lockMillis() int32 {
	var shortest time.Duration
	for _, t := range s.topics {
		if t.lock > 0 && (shortest == 0 || t.lock < shortest) {
			shortest = t.lock
		}
	}
	return cmp.Or(int32(shortest.Milliseconds()), int32(protocol.SubscriptionSettings{}.Get(protocol.SettingVisibility)))
}

// dropShareSession ends the session, if there is one. The broker takes back its records as those of a lost worker.
func (c *conn) dropShareSession() {
	s := c.share
	if s == nil {
		return
	}
	c.share = nil
	s.cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starter.running.Wait()
	s.unsubscribe()
	s.accept(s.inbox.Take(), nil)
	s.idle.Stop()
	s.memory.close()
	c.unkeep(s.kept)
}

// unsubscribe ends all subscriptions. It first releases the records that are still on their way from the broker, which
// would otherwise lose a delivery.
func (s *shareSession) unsubscribe() {
	ctx, cancel := context.WithTimeout(s.conn.server.ctx, subscribeTimeout)
	defer cancel()
	var closed []*native.Partition
	for _, p := range s.partitions {
		s.adopt(p)
		for p.asking && ctx.Err() == nil {
			arrived, _ := s.inbox.Wait(ctx, nil, nil) // the loop checks the context
			s.accept(arrived, nil)
		}
		if p.handle != nil {
			closed = append(closed, p.handle)
		}
		s.disconnect(p, nil)
	}
	// After this round trip the leaders have the releases and count no consumer, so the group can be deleted.
	native.Refresh(ctx, closed...)
}

// longestHeldLock returns the longest lease duration among the records that the client holds, or 0. The client may work
// for that long without sending a request, so the connection's idle timeout is extended by it. s may be nil.
func (s *shareSession) longestHeldLock() (longest time.Duration) {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.partitions {
		if p.locks.records > 0 {
			longest = max(longest, p.topic.longestLock)
		}
	}
	return longest
}
