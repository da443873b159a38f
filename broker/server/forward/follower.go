package forward

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
)

// A subscription with protocol.SubscribeFollower is served from this node's replica if that can do what the leader
// would. The leader resolves its positions, and is asked every checkEvery how far the log has come. Whenever the replica
// cannot continue, the subscription ends with NOT_LEADER. The client subscribes again at its offset, and is forwarded
// to the leader until the replica has recovered.

const (
	// catchUp is how long a new subscription waits for the replica to reach the leader's end.
	catchUp = 500 * time.Millisecond
	// checkEvery separates the comparisons with the leader. A replica that lacks what was committed at the previous
	// one is too far behind.
	checkEvery = time.Second
	// returnAfter is how many checks in a row a replica must keep up before a forwarded subscription returns to it.
	returnAfter = 10
	// maxQueried bounds the partitions of one LogQuery.
	maxQueried = 1000
)

// View is the log of a follower, for as long as it follows one leader.
type View interface {
	Log() *storage.Log
	Ended() bool
	Tail() *wait.List // woken when the visible end moves or the view ends
	Release()
}

// LogQuery names partitions that the receiver leads.
type LogQuery struct {
	Logs      []LogName           `json:"logs"`
	Subscribe *protocol.Subscribe `json:"subscribe,omitempty"` // whose positions are to be resolved
}

// LogName is one partition.
type LogName struct {
	Topic     string `json:"topic"`
	ID        uint64 `json:"id"`
	Partition uint32 `json:"partition"`
}

// LogState is a leader's answer about one partition.
type LogState struct {
	Led   bool   `json:"led,omitempty"` // false = it does not lead the partition, refuses the positions, or has transactions
	Start uint64 `json:"start,omitempty"`
	End   uint64 `json:"end,omitempty"`

	// Only for a query with positions.
	Index     uint64                  `json:"index,omitempty"` // up to which no transaction concerns the subscription
	Reply     protocol.SubscribeReply `json:"reply,omitzero"`
	Compacted *Compacted              `json:"compacted,omitempty"` // nil = the start lies after all compacted segments
}

// Compacted identifies the state of compaction: the segments before Index have that many bytes.
type Compacted struct {
	Index uint64 `json:"index"`
	Bytes int64  `json:"bytes"`
}

// CompactedOf measures the segments of a log before index.
func CompactedOf(log *storage.Log, index uint64) Compacted {
	_, sealed := log.Dirty(index)
	return Compacted{Index: index, Bytes: sealed}
}

// errReplicaUnfit ends a subscription that this node's replica cannot continue.
var errReplicaUnfit = &protocol.Error{Code: protocol.NotLeader, Detail: "the follower cannot continue the subscription", Hint: "subscribe again"}

// Reading is one subscription's use of a follower. Its methods mirror those of a partition.
type Reading struct {
	// immutable
	session *Session
	view    View
	name    LogName
	leader  uint64
	epoch   uint32
	from    uint64 // the subscription's first offset, which can lie inside the cursor's first frame
	index   uint64 // see LogState.Index
	wake    func()

	start atomic.Uint64 // the leader's first offset
	unfit atomic.Bool
	owed  uint64 // owned by checkReadings: the leader's end at the last check
}

// standby is a subscription that was forwarded because the replica was missing or behind.
type standby struct {
	handle *Handle
	name   LogName

	// owned by checkReadings
	seen bool   // by an earlier check
	owed uint64 // the leader's end at the last check
	kept int    // checks in a row at which the replica had kept up
}

// Read prepares to serve a subscription to the partition h from this node's replica instead of the leader. It has the
// leader resolve the start position, and waits briefly for the replica to reach the leader's end, unless such a wait
// has just failed. It returns nil if the subscription must be forwarded, which also gives the client any refusal of the
// leader. If the replica was only missing or behind, the subscription is noted as a standby, so that it can return here
// later. wake is called when the Reading has failed. Only the goroutine that reads from the client may call Read.
func (s *Session) Read(h *Handle, topic string, m *protocol.Subscribe, wake func()) (*Reading, storage.Cursor, *protocol.SubscribeReply) {
	name, deadline := LogName{topic, h.topic, h.partition}, time.Now()
	// A client subscribes to many partitions in a row. If the replica has just lagged for one, do not wait for each.
	patient := deadline.Sub(s.lagged) > returnAfter*checkEvery
	if patient {
		deadline = deadline.Add(catchUp)
	}
	view, healthy := s.router.cluster.View(h.topic, h.partition)
	// A healthy replica has no view until it hears from a new leader, so wait for that.
	for view == nil && healthy && time.Now().Before(deadline) && leadercall.Wait(s.life, nil) {
		view, healthy = s.router.cluster.View(h.topic, h.partition)
	}
	// Ask the leader where the subscription starts, and serve it here once the replica has reached the leader's end.
	mayServeLater := true
	if view != nil {
		states, err := s.query(h.link.node, LogQuery{Logs: []LogName{name}, Subscribe: m})
		if err == nil && states[0].Led && s.awaitEnd(view, states[0].End, deadline) {
			state := &states[0]
			if cursor, ok := seek(view.Log(), m, state); ok {
				r := &Reading{session: s, view: view, name: name, leader: h.link.node, epoch: state.Reply.Epoch, from: state.Reply.Start, index: state.Index, wake: wake}
				r.start.Store(state.Start)
				s.watch(func() { s.following.readings[r] = struct{}{} })
				return r, cursor, &state.Reply
			}
			mayServeLater = false
		}
		view.Release()
	}
	// The subscription must be forwarded.
	if patient && !time.Now().Before(deadline) {
		s.lagged = time.Now()
	}
	if mayServeLater && m.Flags&protocol.SubscribeOneShot == 0 {
		s.watch(func() { s.following.standbys[m.Subscription] = &standby{handle: h, name: name} })
	}
	s.router.declined.Add(1)
	return nil, storage.Cursor{}, nil
}

// query asks a leader for the state of the partitions in q, to compare this node's replicas with. It waits at most
// Patience, and returns one state for each partition.
func (s *Session) query(leader uint64, q LogQuery) (states []LogState, err error) {
	ctx, cancel := context.WithTimeout(s.life, Patience)
	defer cancel()
	states, err = leadercall.Send[[]LogState](ctx, s.router.cluster.Call, leader, nodeop.Follower, q)
	if err == nil && len(states) != len(q.Logs) {
		err = errors.New("forward: the leader did not describe every log")
	}
	return states, err
}

// awaitEnd waits until this node's replica can be read up to the offset end. It returns false at the deadline, or if
// the replica or the session ends first.
func (s *Session) awaitEnd(v View, end uint64, deadline time.Time) bool {
	woken := make(chan struct{}, 1)
	w := &wait.Waiter{Wake: func() { woken <- struct{}{} }}
	defer v.Tail().Leave(w)
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	for {
		if parked, err := v.Tail().Park(w, 0); !parked || err != nil {
			return false
		}
		if v.Log().Visible().Offset >= end {
			return true
		}
		select {
		case <-woken:
		case <-timeout.C:
			return false
		case <-s.life.Done():
			return false
		}
	}
}

// seek places a cursor in this node's replica at the start that the leader has resolved. ok is false if the replica
// would not deliver what the leader does: it is compacted differently, is damaged, or has a transaction whose outcome
// only the leader knows.
func seek(log *storage.Log, m *protocol.Subscribe, leader *LogState) (c storage.Cursor, ok bool) {
	if want := leader.Compacted; want != nil && CompactedOf(log, want.Index) != *want {
		return c, false
	}
	start := leader.Reply.Start
	if m.From.Kind == protocol.PositionOffset { // a client that received a damaged frame asks for it again
		frames := log.FrameReader()
		_, _ = frames.Offset(start) // the log records any damage
		frames.Close()
	}
	c, err := log.Seek(start)
	if err != nil {
		return c, false
	}
	trial := c // or a read error would end this subscription and every following one
	section, err := log.Next(&trial, math.MaxUint64, 1)
	section.Release()
	return c, err == nil && log.Damaged() == 0 && log.LastBegin() <= leader.Index && start >= log.Thinned()
}

// following is the subscriptions of a session that asked for a follower. The session's mu guards it.
type following struct {
	readings map[*Reading]struct{} // nil = checkReadings does not run
	standbys map[uint32]*standby   // by subscription
}

// watch calls add with mu held, to register a subscription that reads from this node's replica or is waiting to. For
// the first one it starts checkReadings, which compares the replicas with their leaders.
func (s *Session) watch(add func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.following.readings == nil {
		s.following = following{map[*Reading]struct{}{}, map[uint32]*standby{}}
		if !s.closed {
			s.spawn(s.checkReadings)
		}
	}
	add()
}

// check is one question to a leader. The state is not Led if the leader did not answer.
type check struct {
	name   LogName
	answer func(*LogState)
}

// checkReadings runs while the session reads from replicas on this node. A follower cannot tell by itself that it has
// fallen behind or is cut off, so it periodically asks the leaders for the state of their logs, with few queries to
// each.
func (s *Session) checkReadings() {
	for more := true; more; {
		if concurrent.Sleep(s.life, checkEvery) != nil {
			return
		}
		var byLeader map[uint64][]check
		byLeader, more = s.dueChecks()
		for leader, all := range byLeader {
			for list := range slices.Chunk(all, maxQueried) {
				var q LogQuery
				for _, c := range list {
					q.Logs = append(q.Logs, c.name)
				}
				states, err := s.query(leader, q)
				if err != nil {
					states = make([]LogState, len(list)) // without an answer, each log counts as not led by that node
				}
				for i, c := range list {
					c.answer(&states[i])
				}
			}
		}
	}
}

// dueChecks lists what to ask each leader in this round, and forgets the standbys whose subscriptions have ended. If
// nothing is left, it resets following, and more tells checkReadings to end.
func (s *Session) dueChecks() (byLeader map[uint64][]check, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	byLeader = map[uint64][]check{}
	for r := range s.following.readings {
		byLeader[r.leader] = append(byLeader[r.leader], check{r.name, r.compare})
	}
	for id, b := range s.following.standbys {
		if b.seen && s.subs[id].handle != b.handle { // at the first check it may be about to be forwarded
			delete(s.following.standbys, id)
			continue
		}
		b.seen = true
		leader := b.handle.link.node
		byLeader[leader] = append(byLeader[leader], check{b.name, func(state *LogState) { s.compareStandby(b, state) }})
	}
	if len(byLeader) == 0 {
		s.following = following{}
	}
	return byLeader, len(byLeader) > 0
}

// compare is given the leader's state at each periodic check. It fails the reading, so that the client subscribes
// again, if the leader did not answer or the replica still lacks what the leader had at the previous check. Otherwise
// it records the leader's end for the next check, and the leader's start for Next.
func (r *Reading) compare(leader *LogState) {
	if !leader.Led || r.Visible().Offset < r.owed {
		r.unfit.Store(true)
		r.wake()
		return
	}
	r.owed = leader.End
	r.start.Store(leader.Start)
}

// compareStandby moves a forwarded subscription back to this node's replica once that has kept up for returnAfter
// checks in a row. It does so by having Review retire the subscription's handle, after which the client subscribes
// again.
func (s *Session) compareStandby(b *standby, leader *LogState) {
	kept := 0
	if view, _ := s.router.cluster.View(b.name.ID, b.name.Partition); view != nil {
		// The replica has kept up if it has all that the leader had at the previous check, which is b.owed.
		if log := view.Log(); leader.Led && log.Visible().Offset >= b.owed && log.Damaged() == 0 {
			kept = b.kept + 1
		}
		view.Release()
	}
	b.owed, b.kept = leader.End, kept
	if kept == returnAfter {
		s.mu.Lock()
		b.handle.recalled, s.recheck = true, true
		s.mu.Unlock()
	}
}

// Close releases the replica. It is called once.
func (r *Reading) Close() {
	r.session.mu.Lock()
	delete(r.session.following.readings, r)
	r.session.mu.Unlock()
	r.view.Release()
}

// Epoch is the leader's epoch of the partition.
func (r *Reading) Epoch() uint32 { return r.epoch }

// Visible is the end of what the replica knows to be committed.
func (r *Reading) Visible() storage.End { return r.view.Log().Visible() }

// Next reads the next section from the replica, like storage.Log.Next. It fails with NOT_LEADER, which makes the client
// subscribe again, whenever the replica might not deliver what the leader would: it has fallen behind or ended, the
// leader has removed the offset, the read fails, or a transaction has begun.
func (r *Reading) Next(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	from := max(c.Offset, r.from)
	if r.unfit.Load() || r.view.Ended() || from < min(r.start.Load(), stop) {
		return storage.Section{}, errReplicaUnfit
	}
	section, err := r.view.Log().Next(c, stop, size)
	if err != nil {
		return section, errReplicaUnfit
	}
	// Only the leader knows the outcome of a transaction, and tells a reader of the gaps that retention has left.
	if log := r.view.Log(); log.LastBegin() > r.index || from < min(log.Thinned(), stop) {
		section.Release()
		return storage.Section{}, errReplicaUnfit
	}
	return section, nil
}

// AwaitVisible registers w to be woken when the replica can be read beyond seen. It returns false if there is nothing
// to wait for, because that is already so or the replica has ended. The end is checked after registering, so that no
// wake-up is missed.
func (r *Reading) AwaitVisible(w *wait.Waiter, seen storage.End) (parked bool, err error) {
	ok, err := r.view.Tail().Park(w, 0)
	if !ok || err != nil {
		return false, err
	}
	if r.Visible().Index > seen.Index {
		return !r.view.Tail().Leave(w), nil
	}
	return true, nil
}

// LeaveVisible undoes AwaitVisible.
func (r *Reading) LeaveVisible(w *wait.Waiter) bool { return r.view.Tail().Leave(w) }

// Partition is the number of the handle's partition.
func (h *Handle) Partition() uint32 { return h.partition }

// Declined counts the subscriptions that asked for a follower and were forwarded to the leader.
func (r *Router) Declined() uint64 { return r.declined.Load() }
