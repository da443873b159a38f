package forward

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

const (
	// maxBackground bounds the goroutines that Go runs for one client. Its reader waits beyond that.
	maxBackground = 256
	// openTimeout bounds the wait for a leader's answer to OPEN. It exceeds the longest request that can precede it.
	openTimeout = 12 * time.Second
)

// Client is the connection that a Session serves. All methods are safe for concurrent use.
type Client interface {
	// Origin describes the client. It is called only after the client was authenticated.
	Origin() Origin
	// Acquire waits for exclusive use of Write. It returns false, for good, when the connection takes nothing more.
	Acquire() bool
	// Write sends bytes between Acquire and Release.
	Write(b []byte) error
	// Release ends what a successful Acquire began.
	Release()
	// LastRun is the sequence of the last run that was accepted from the client.
	LastRun() uint64
	// Abort closes the connection and calls Session.Cancel.
	Abort(err error)
}

// Session forwards one client's frames to the leaders of its partitions.
//
// Ownership: methods that take a frame, Flush, Fence, Go and Close belong to the client's reader. A frame must stay
// unchanged until the next Flush. All other methods are safe for concurrent use.
type Session struct {
	// immutable
	router *Router
	client Client
	life   context.Context
	cancel context.CancelFunc

	// owned by the client's reader
	queued []*leaderLink // with frames to flush
	dirty  []*leaderLink // with runs since the last fence
	slots  chan struct{} // one element for each goroutine of Go
	lagged time.Time     // when a subscription last waited for a follower in vain

	deposed atomic.Bool // a forwarded subscription ended because its leader changed
	hurried atomic.Bool // see Hurry

	running sync.WaitGroup // link readers and background work
	aborted atomic.Bool
	mu      sync.Mutex

	// guarded by mu
	links       map[uint64]*leaderLink // by node
	subs        map[uint32]subscription
	coordinator *leaderLink // on which the client joined groups
	recheck     bool        // a handle or the coordinator was added since the last Review
	closed      bool
	quiesce     quiesceState
	following   following
}

// Handle is a partition that a client has open on another node.
type Handle struct {
	// immutable
	id        uint32
	topic     uint64
	partition uint32
	link      *leaderLink

	retired  atomic.Bool
	recalled bool // guarded by the session's mu: it is to be retired although its leader stays
}

// Retired reports whether the partition has moved to another node. The handle then stays unusable.
func (h *Handle) Retired() bool { return h.retired.Load() }

// NewSession returns the session of a client connection. It connects to nothing until it is used.
func (r *Router) NewSession(c Client) *Session {
	s := &Session{router: r, client: c}
	s.life, s.cancel = context.WithCancel(context.Background())
	return s
}

// Hurry makes the session's requests fail at once, instead of waiting for a leader, whenever this node is cut off from
// the majority.
func (s *Session) Hurry() { s.hurried.Store(true) }

// Cancel closes every link and interrupts whatever waits. It does not wait itself.
func (s *Session) Cancel() { s.cancel() }

// Close is Cancel, and waits for the session's goroutines.
func (s *Session) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.running.Wait()
}

// Go runs f in its own goroutine, with a context that Cancel ends. It blocks while maxBackground such goroutines are
// running, so that one client cannot start any number of them.
func (s *Session) Go(f func(ctx context.Context)) {
	if s.slots == nil {
		s.slots = make(chan struct{}, maxBackground)
	}
	s.slots <- struct{}{}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.spawn(func() {
		f(s.life)
		<-s.slots
	})
}

// spawn starts a goroutine that Close waits for. mu is held, and the session is not closed.
func (s *Session) spawn(f func()) { s.running.Go(f) }

// connect returns the client's link to a node, and dials it if there is none. Concurrent callers share one dial. A
// failure is reported as NOT_LEADER, so that the caller looks for the leader again, except for THROTTLED.
func (s *Session) connect(node uint64) (*leaderLink, error) {
	s.mu.Lock()
	l := s.links[node]
	dial := l == nil
	if dial {
		l = &leaderLink{session: s, node: node, dialed: make(chan struct{}), calls: make(map[uint64]func([]byte, error)), handles: make(map[uint32]*Handle)}
		if s.links == nil {
			s.links, s.subs = make(map[uint64]*leaderLink), make(map[uint32]subscription)
		}
		s.links[node] = l
	}
	s.mu.Unlock()
	if dial {
		s.dial(l)
	}
	<-l.dialed
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.nc == nil && errors.Is(l.err, protocol.Throttled) { // the leader is known, so looking for another is useless
		return nil, l.err
	}
	if l.err != nil {
		return nil, l.broken(l.err)
	}
	return l, nil
}

// abort ends the client's connection because its requests cannot be forwarded. The links then discard what they have not
// sent.
func (s *Session) abort(cause error) {
	s.aborted.Store(true)
	s.client.Abort(cause)
}

// dial connects the link l to its leader, and starts the goroutine that reads from it. If that fails or the session has
// closed meanwhile, the link fails.
func (s *Session) dial(l *leaderLink) {
	defer close(l.dialed)
	origin := s.client.Origin()
	nc, err := s.router.dial(s.life, l.node, &origin)
	s.mu.Lock()
	if err == nil && s.closed {
		hangUp(nc)
		err = net.ErrClosed
	}
	if err == nil {
		l.nc = nc
		s.spawn(func() {
			defer context.AfterFunc(s.life, func() { l.fail(net.ErrClosed) })()
			l.read()
		})
	}
	s.mu.Unlock()
	if err != nil {
		l.fail(err)
	}
}

// connected lists the links that have been dialed. mu is held.
func (s *Session) connected() (list []*leaderLink) {
	for _, l := range s.links {
		if l.nc != nil {
			list = append(list, l)
		}
	}
	return list
}

// Open opens a partition at its leader under the handle number id, and returns the leader's OpenReply. If this node
// becomes the leader, Open calls local instead and returns a nil Handle.
//
// Errors: NO_QUORUM after Patience without a leader; the leader's refusal; that of local.
func (s *Session) Open(ctx context.Context, id uint32, t Topic, partition uint32, local func() error) (h *Handle, reply []byte, err error) {
	c, policy := s.router.cluster, s.policy()
	// Stop looking for a leader once the topic has been deleted.
	policy.NotSent = func(err error) bool { return leadercall.NotSent(err) && s.router.exists(t) }
	err = policy.Retry(ctx, leadercall.Once, func() error {
		node := c.Leader(t.ID, partition)
		switch node {
		case 0:
			return Leaderless(t, partition)
		case c.Self():
			return local()
		}
		l, err := s.connect(node)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		if reply, _, err = l.call(ctx, nodeop.Open, id, t.Name, (&Open{t.ID, partition}).AppendTo(nil)); err != nil {
			return err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if l.err != nil {
			return l.broken(l.err)
		}
		h = &Handle{id: id, topic: t.ID, partition: partition, link: l}
		l.handles[id], s.recheck = h, true // the leader may have changed meanwhile, so Review must look
		return nil
	})
	return h, reply, err
}

// Produce queues a PRODUCE header and the messages that follow it, a run, for the leader of h. It marks the link as
// dirty, so that the next Fence waits for the leader's answer.
func (s *Session) Produce(h *Handle, run []byte) {
	l := h.link
	if !l.dirty {
		l.dirty = true
		s.dirty = append(s.dirty, l)
	}
	s.router.forwarded.Add(uint64(len(run)))
	l.forward(run)
}

// Request forwards a request that names a handle.
func (s *Session) Request(h *Handle, frame []byte) { h.link.forward(frame) }

// CloseHandle forwards CLOSE.
func (s *Session) CloseHandle(h *Handle, frame []byte) {
	s.mu.Lock()
	s.forget(h)
	h.link.flushes++ // the link is needed until the leader has answered
	s.mu.Unlock()
	h.link.forward(frame)
}

// Commit sends a group's COMMIT to the leader on node. done is called once with the reply, and must not block. If the
// link ends after the request was sent, the error is UNKNOWN_OUTCOME, because the offsets may have been stored.
func (s *Session) Commit(node uint64, topic string, flags uint16, m *protocol.Commit, done func(*protocol.SettleReply, error)) {
	l, err := s.connect(node)
	if err != nil {
		done(nil, err)
		return
	}
	l.start(protocol.OpCommit, flags, 0, topic, m.AppendTo(nil), func(payload []byte, err error) {
		var reply protocol.SettleReply
		if _, sent := err.(unanswered); sent {
			err = &protocol.Error{Code: protocol.UnknownOutcome, Detail: protocol.AsError(err).Detail}
		} else if err == nil {
			err = reply.Decode(payload)
		}
		done(&reply, err)
	})
}

// Join forwards GROUP_JOIN to the metadata leader, which coordinates all groups, and remembers that link for the
// member's later requests. It returns false if this node is the metadata leader. If the client has joined earlier at
// another node, that membership is lost, so its connection is closed.
//
// Errors: NO_QUORUM after Patience without a metadata leader.
func (s *Session) Join(frame []byte) (forwarded bool, err error) {
	c := s.router.cluster
	var l *leaderLink
	err = s.policy().Retry(s.life, leadercall.Once, func() (err error) {
		switch node := c.MetaLeader(); node {
		case 0:
			err = errNoCoordinator
		// This node is the coordinator, so no link is needed and l stays nil.
		case c.Self():
		default:
			l, err = s.connect(node)
		}
		return err
	})
	if err != nil {
		return false, err
	}
	s.mu.Lock()
	old := s.coordinator
	if old == nil {
		// Remember the link, and have Review check that its node is still the metadata leader.
		s.coordinator, s.recheck = l, true
	}
	s.mu.Unlock()
	if old != nil && old != l {
		s.abort(errCoordinatorMoved)
		return false, errNoCoordinator
	}
	if l != nil {
		l.forward(frame)
	}
	return l != nil, nil
}

var errCoordinatorMoved = errors.New("forward: the metadata leader changed")

// Member forwards a request of a group member. It returns false if the client joined no group on another node.
func (s *Session) Member(frame []byte) bool {
	s.mu.Lock()
	l := s.coordinator
	s.mu.Unlock()
	if l != nil {
		l.forward(frame)
	}
	return l != nil
}

// Alive passes a sign of life from the client on to the leaders that it depends on, as a ping. The leaders' own pings
// are forwarded to the client, so they need to hear that it answers. A leader's answer also shows that an idle link
// works, which saves a probe.
func (s *Session) Alive() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.links {
		if l.nc != nil && l.needed() {
			l.forward(ping[:])
		}
	}
}

var ping = func() (h protocol.Header) {
	h.PutPing(protocol.MagicPing, 0, 0)
	return h
}()

// Flush writes the frames that were forwarded since the last Flush, with one write for each leader.
func (s *Session) Flush() {
	for i, l := range s.queued {
		l.flush()
		s.queued[i] = nil
	}
	s.queued = s.queued[:0]
}

// Dirty reports whether runs were forwarded since the last Fence.
func (s *Session) Dirty() bool { return len(s.dirty) > 0 }

// Fence waits until the answers to all forwarded runs have been written to the client. After an error the client's
// connection is closed.
func (s *Session) Fence() error {
	s.Flush()
	list := s.dirty
	s.dirty = nil
	for _, l := range list {
		l.dirty = false
	}
	return s.fence(list, nodeop.Fence)
}

// fence sends op on each link and waits for its answer, which the leader sends after those to all earlier frames. If a
// link that the client depends on fails, the client's connection is closed.
func (s *Session) fence(list []*leaderLink, op protocol.Opcode) error {
	for _, l := range list {
		if _, _, err := l.call(s.life, op, 0, "", nil); err != nil {
			s.mu.Lock()
			needed := l.needed()
			s.mu.Unlock()
			if needed {
				s.abort(err)
				return err
			}
		}
	}
	return nil
}

// Finish is called when the client will send nothing more. It waits for the session's background work, asks the leaders
// to stop delivering, and returns once they have answered everything that was forwarded.
func (s *Session) Finish() {
	s.Flush()
	for range cap(s.slots) { // every slot is free once the background work is done
		s.slots <- struct{}{}
	}
	s.slots = nil
	s.mu.Lock()
	list := s.connected()
	s.mu.Unlock()
	_ = s.fence(list, nodeop.Quiesce) // a failure has closed the client's connection
}
