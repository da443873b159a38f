package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/internal/broker/inproc"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	topicFactsAge  = time.Second // how long publishes rely on a topic's partitions, leaders and message limit
	fanOut         = 64          // partitions that one request works on at a time
	subscribeShare = 16          // subscriptions that one goroutine starts
)

// sessions holds the sessions that have a link or a request. The server's limit on connections bounds it.
type sessions struct {
	mu     sync.Mutex
	byKey  map[sessionKey]*session
	closed bool
}

type sessionKey struct {
	identity gate.Identity // by value, because each verification of a secret makes a new one; zero with auth = off
	addr     netip.Addr
}

// session is the links of one identity at one address. It usually has one, and opens another when that reaches the
// server's limit on handles or subscriptions per connection.
type session struct {
	server   *Server
	origin   *inproc.Origin
	requests atomic.Int64
	dialing  chan struct{} // capacity 1: held while a link is opened

	mu     sync.Mutex
	links  []*link
	topics map[string]topicFacts // emptied by each sweep
	closed bool
}

// topicFacts is what a publish needs to know of a topic.
type topicFacts struct {
	partitions uint32
	maxMessage uint32
	compress   bool
	led        clusterinfo.Led
	at         time.Time
	epoch      uint64 // Server.topicEpoch
}

// inTurn returns the partition for a request that may use any.
func (f topicFacts) inTurn(turn uint32) uint32 { return f.led.InTurn(turn, f.partitions) }

// withSession adapts a handler of messages to the route table.
func withSession[In, Out any](serve func(*exchange, *session, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return func(x *exchange, in *In) (Out, error) {
		s := x.sessions.enter(x)
		defer s.requests.Add(-1)
		return serve(x, s, in)
	}
}

func (all *sessions) enter(x *exchange) *session {
	key := sessionKey{addr: x.peer.addr.Addr()}
	if x.credential != nil {
		key.identity = *x.credential.identity
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	s := all.byKey[key]
	if s == nil {
		s = &session{server: x.Server, origin: x.origin(), dialing: make(chan struct{}, 1), topics: map[string]topicFacts{}, closed: all.closed}
		if all.byKey == nil {
			all.byKey = map[sessionKey]*session{}
		}
		all.byKey[key] = s
	}
	s.requests.Add(1)
	return s
}

// sweep closes the links that were not used since the previous sweep, and drops empty sessions.
func (all *sessions) sweep() {
	all.closeLinks(func(l *link) bool {
		idle := l.users == 0 && !l.used
		l.used = false
		return idle
	})
}

func (all *sessions) close() {
	all.mu.Lock()
	all.closed = true
	all.mu.Unlock()
	all.closeLinks(func(*link) bool { return true })
}

// closeLinks closes the links that match, which is called with their session's lock held.
func (all *sessions) closeLinks(match func(*link) bool) {
	var closing []*link
	all.mu.Lock()
	for key, s := range all.byKey {
		s.mu.Lock()
		s.closed = all.closed
		clear(s.topics)
		s.links = slices.DeleteFunc(s.links, func(l *link) bool {
			matches := match(l)
			if matches {
				closing = append(closing, l)
			}
			return matches
		})
		if len(s.links) == 0 && s.requests.Load() == 0 {
			delete(all.byKey, key)
		}
		s.mu.Unlock()
	}
	all.mu.Unlock()
	for _, l := range closing {
		l.close()
	}
}

// acquire returns a link with room for one more operation on a partition. The caller releases it.
func (s *session) acquire(ctx context.Context, name partitionName) (*link, error) {
	if l := s.pick(name); l != nil {
		return l, nil
	}
	select {
	case s.dialing <- struct{}{}:
		defer func() { <-s.dialing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if l := s.pick(name); l != nil {
		return l, nil
	}
	conn, err := s.server.broker.Dial(ctx, s.origin)
	if err != nil {
		return nil, err
	}
	l, err := newLink(ctx, conn)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	closed := s.closed
	if !closed {
		l.users, l.used = 1, true
		s.links = append(s.links, l)
	}
	s.mu.Unlock()
	if closed {
		l.close()
		return nil, &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"}
	}
	return l, nil
}

// pick returns an open link with room, or nil. Each user of a link adds at most one handle and one subscription.
func (s *session) pick(name partitionName) *link {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := &s.server.options
	for _, l := range s.links {
		l.mu.Lock()
		fits := !l.retired && l.users < o.Subscriptions && (len(l.handles)+l.users < o.Handles || l.handles[name] != nil)
		l.mu.Unlock()
		if fits {
			l.users, l.used = l.users+1, true
			return l
		}
	}
	return nil
}

func (s *session) release(l *link) {
	s.mu.Lock()
	l.users--
	s.mu.Unlock()
}

// transient reports whether an operation that failed with err had no effect and will find a new link or leader.
func transient(err error) bool {
	if e, refused := errors.AsType[*protocol.Error](err); refused {
		return e.Code == protocol.NotLeader || e.Code == protocol.UnknownHandle || e.Code == protocol.ShuttingDown && errors.Is(err, errLinkClosed)
	}
	return errors.Is(err, errLinkClosed)
}

// repeat calls try until it returns an error that is not transient, or ctx ends.
func repeat(ctx context.Context, try func() error) error {
	for pause := time.Duration(0); ; pause = min(2*pause+time.Millisecond, 200*time.Millisecond) {
		err := try()
		if err == nil || !transient(err) {
			return err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return &protocol.Error{Code: protocol.NotLeader, Detail: "no leader served the request in time: " + err.Error()}
		}
	}
}

// onLink runs a repeatable request.
func (s *session) onLink(ctx context.Context, use func(*link) error) error {
	return repeat(ctx, func() error {
		l, err := s.acquire(ctx, partitionName{})
		if err != nil {
			return err
		}
		defer s.release(l)
		return use(l)
	})
}

// inspect asks the broker about a topic.
func (s *session) inspect(ctx context.Context, topic string, create bool) (facts topicFacts, err error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return facts, err
	}
	facts.at, facts.epoch = time.Now(), s.server.topicEpoch.Load()
	err = s.onLink(ctx, func(l *link) error {
		reply, err := l.inspect(ctx, topic, create)
		facts.partitions, facts.maxMessage, facts.compress, facts.led = reply.Partitions, reply.MaxMessage, reply.compress, reply.led
		return err
	})
	if err == nil {
		s.mu.Lock()
		s.topics[topic] = facts
		s.mu.Unlock()
	}
	return facts, err
}

// publishable returns recent facts about a topic, and creates the topic if it is missing and may be created.
func (s *session) publishable(ctx context.Context, topic string) (topicFacts, error) {
	s.mu.Lock()
	facts, ok := s.topics[topic]
	s.mu.Unlock()
	if ok && facts.epoch == s.server.topicEpoch.Load() && time.Since(facts.at) < topicFactsAge {
		return facts, nil
	}
	return s.inspect(ctx, topic, true)
}

// onHandle calls use with the handle of a partition until the outcome is final. use releases the handle and its link.
func (s *session) onHandle(ctx context.Context, name partitionName, use func(*handle) error) error {
	return repeat(ctx, func() error {
		l, err := s.acquire(ctx, name)
		if err != nil {
			return err
		}
		h, cached, err := l.open(ctx, name)
		if err != nil {
			s.release(l)
			return err
		}
		if err = use(h); cached && errors.Is(err, protocol.UnknownTopic) { // the topic may have been created again
			return &protocol.Error{Code: protocol.UnknownHandle, Detail: err.Error()}
		}
		return err
	})
}

// produce appends one run to a partition.
func (s *session) produce(ctx context.Context, name partitionName, level protocol.Level, frames []byte) (r *run, err error) {
	err = s.onHandle(ctx, name, func(h *handle) (err error) {
		r, err = h.produce(ctx, level, frames)
		h.release(err)
		s.release(h.link)
		return err
	})
	return r, err
}

// subscribe starts a subscription that delivers to in, and returns the payload of the response.
func (s *session) subscribe(ctx context.Context, name partitionName, in *inbox, slot int, op protocol.Opcode, build func(id uint32) wireMessage) (sub *subscription, reply []byte, err error) {
	err = s.onHandle(ctx, name, func(h *handle) (err error) {
		sub = &subscription{handle: h, session: s, inbox: in, slot: slot}
		if reply, err = sub.start(ctx, op, build); err != nil {
			sub.unsubscribe()
			sub = nil
		}
		return err
	})
	return sub, reply, err
}

// inParallel calls do for 0 to n-1, with one goroutine for every share of calls and at most fanOut. Calls that wait for
// the disk take a share of 1; quick ones take more, because many requests at once would need many stacks.
func inParallel(n, share int, do func(i int)) {
	if n <= share {
		for i := range n {
			do(i)
		}
		return
	}
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min((n+share-1)/share, fanOut) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				do(i)
			}
		})
	}
	workers.Wait()
}

// each is inParallel that returns the first error by index.
func each(n, share int, do func(i int) error) error {
	if n == 1 {
		return do(0)
	}
	errs := make([]error, n)
	inParallel(n, share, func(i int) { errs[i] = do(i) })
	return cmp.Or(errs...)
}
