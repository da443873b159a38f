// Package native sends requests of the native protocol on behalf of the clients of another protocol. Unlike package
// client it buffers nothing and repeats only what had no effect, so a caller can pass every refusal on.
package native

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

const (
	topicFactsAge = time.Second // how long requests rely on a topic's leaders and message limit
	fanOut        = 64          // partitions that one request works on at a time
	maxIsolated   = 8           // links of a session that carry only costly runs
)

// SubscribeShare is how many subscriptions one goroutine of Each should start.
const SubscribeShare = 16

// Dial opens a connection on which the user of a session is authenticated.
type Dial func(context.Context) (net.Conn, error)

// Greeted is a connection from Dial that has sent HELLO already, because it had to authenticate.
type Greeted interface{ Hello() protocol.HelloReply }

// Options configure Sessions.
type Options struct {
	Client        string // the name of the connections
	Handles       int    // the server's limit per connection
	Subscriptions int    // the server's limit per connection

	Clients *clientmem.Budget // counts the links; nil if their connections are Counted

	Host func(context.Context) (inproc.Host, error) // the server; nil if it is in another process, and TopicFacts.Grown is then nil
}

// shared is what all sessions have in common.
type shared struct {
	options    Options
	limits     atomic.Pointer[linkLimits]
	topicEpoch atomic.Uint64
	rotations  Table[string, atomic.Uint32] // by topic
	done       chan struct{}                // closed by Sessions.Close

	workMu   sync.Mutex
	work     sync.WaitGroup // of Session.Go
	stopping bool           // guarded by workMu: nothing is added to work
}

// Sessions holds the sessions that have a link or a request. The server's limit on connections bounds it.
type Sessions[K comparable] struct {
	shared
	mu     sync.Mutex
	byKey  map[K]*Session
	closed bool
}

// NewSessions returns an empty table. Its owner calls Sweep periodically, and Close in the end.
func NewSessions[K comparable](o Options) *Sessions[K] {
	all := &Sessions[K]{shared: shared{options: o, done: make(chan struct{})}, byKey: map[K]*Session{}}
	all.SetLimits(o.Handles, o.Subscriptions)
	return all
}

// linkLimits are the server's current limits per connection.
type linkLimits struct{ handles, subscriptions int }

// SetLimits replaces Options.Handles and Options.Subscriptions, after the server has changed its limits.
func (all *Sessions[K]) SetLimits(handles, subscriptions int) {
	all.limits.Store(&linkLimits{handles, subscriptions})
}

// Session holds the connections to the broker, called links, that all requests of one identity at one address share. It
// usually has one, and opens another when that reaches the server's limit on handles or subscriptions per connection.
// Kinds of traffic that would delay each other get separate links.
type Session struct {
	*shared
	client   string
	dial     Dial
	requests atomic.Int64
	dialing  chan struct{} // capacity 1: held while a link is opened

	mu     sync.Mutex
	links  []*sharedLink
	topics map[string]TopicFacts // emptied by each sweep
	jobs   *jobtrack.Tracker     // nil until Jobs
	closed bool
}

// TopicFacts is what a publish needs to know of a topic.
type TopicFacts struct {
	Partitions uint32
	MaxMessage uint32
	Items      uint32 // of the response to OPEN
	KeyHash    protocol.KeyHash
	Led        adminwire.Led
	Routes     []adminwire.Route // by partition; empty on a standalone broker
	Grown      <-chan struct{}   // closed when the topic may have gained partitions
	isolate    bool              // schemawire.OpenedIsolate
	at         time.Time
	epoch      uint64 // shared.topicEpoch
	rotation   *atomic.Uint32
}

// NextPartition returns the partition for a publish that may use any. Successive calls take the topic's partitions in
// turn, skipping those without a leader, with one counter for all sessions.
func (f TopicFacts) NextPartition() uint32 { return f.Led.InTurn(f.rotation.Add(1), f.Partitions) }

// Enter returns the session of a key for one request, which ends with Leave. origin is called if the session is new.
func (all *Sessions[K]) Enter(key K, origin func() Dial) *Session {
	return all.EnterAs(key, all.options.Client, origin)
}

// EnterAs is Enter with another name for the connections of a new session than Options.Client.
func (all *Sessions[K]) EnterAs(key K, client string, origin func() Dial) *Session {
	all.mu.Lock()
	defer all.mu.Unlock()
	s := all.byKey[key]
	if s == nil {
		s = &Session{shared: &all.shared, client: client, dial: origin(), dialing: make(chan struct{}, 1), topics: map[string]TopicFacts{}, closed: all.closed}
		all.byKey[key] = s
	}
	s.requests.Add(1)
	return s
}

// Leave ends the request that entered the session.
func (s *Session) Leave() { s.requests.Add(-1) }

// Go runs work that may outlast the request that calls it, and keeps the session meanwhile. During a shutdown it
// returns only when the work is done.
func (s *Session) Go(work func()) {
	s.workMu.Lock()
	if s.stopping {
		s.workMu.Unlock()
		work()
		return
	}
	defer s.workMu.Unlock()
	s.requests.Add(1)
	s.work.Go(func() {
		defer s.Leave()
		work()
	})
}

// TopicsChanged invalidates what the sessions have cached about topics.
func (all *Sessions[K]) TopicsChanged() { all.topicEpoch.Add(1) }

// Sweep closes the links and handles that were not used since the previous sweep, and drops empty sessions.
func (all *Sessions[K]) Sweep() {
	all.closeLinks(func(l *sharedLink) bool {
		idle := l.users == 0 && !l.used
		l.used = false
		if !idle {
			l.sweepHandles()
		}
		return idle
	})
}

// Drain waits until the work of Session.Go is done. When ctx ends it closes the links, which ends that work.
func (all *Sessions[K]) Drain(ctx context.Context) {
	defer context.AfterFunc(ctx, all.Close)()
	all.awaitWork()
}

func (s *shared) awaitWork() {
	s.workMu.Lock()
	s.stopping = true
	s.workMu.Unlock()
	s.work.Wait()
}

// Close closes every link, refuses new ones, and waits for the work of Session.Go.
func (all *Sessions[K]) Close() {
	all.mu.Lock()
	if !all.closed {
		all.closed = true
		close(all.done)
	}
	all.mu.Unlock()
	all.closeLinks(func(*sharedLink) bool { return true })
	all.awaitWork()
}

// closeLinks closes the connections for which match returns true; match is called with their session's lock held. It
// also empties each session's cache of topics, and drops the sessions that have neither a connection nor a request.
func (all *Sessions[K]) closeLinks(match func(*sharedLink) bool) {
	var closing []*sharedLink
	all.mu.Lock()
	for key, s := range all.byKey {
		s.mu.Lock()
		// During a shutdown, this keeps pickOrDial from adding a link to the session afterwards.
		s.closed = all.closed
		clear(s.topics)
		s.links = slices.DeleteFunc(s.links, func(l *sharedLink) bool {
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

// acquire returns a connection with room for one more operation on a partition, preferably one that carries the same
// kind of traffic. If a new connection is needed but cannot be opened, any connection with room will do. The caller
// releases it.
func (s *Session) acquire(ctx context.Context, name partitionName, use linkUse) (*sharedLink, error) {
	l, err := s.pickOrDial(ctx, name, use)
	if err != nil && ctx.Err() == nil { // the server may have no room for another connection
		if l := s.pickAny(name); l != nil {
			return l, nil
		}
	}
	return l, err
}

// pickOrDial returns a link that suits the operation, and opens one if there is none. Only one request dials at a time,
// and the others then look again, so that a burst of requests opens one link.
func (s *Session) pickOrDial(ctx context.Context, name partitionName, use linkUse) (*sharedLink, error) {
	if l := s.pick(name, use); l != nil {
		return l, nil
	}
	select {
	case s.dialing <- struct{}{}:
		defer func() { <-s.dialing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// Another request may have opened a link while this one waited.
	if l := s.pick(name, use); l != nil {
		return l, nil
	}
	conn, err := s.dial(ctx)
	if err != nil {
		return nil, err
	}
	l, err := newLink(ctx, conn, s.client, sessionBuffer)
	if err != nil {
		return nil, err
	}
	if s.options.Clients != nil {
		l.countIn(s.options.Clients)
	}
	s.mu.Lock()
	// The session may have been closed during the dial, and nobody would close a link that is added now.
	closed := s.closed
	if !closed {
		// The caller is the first user, and used keeps the link through the next sweep.
		l.users, l.used, l.use = 1, true, use
		s.links = append(s.links, l)
	}
	s.mu.Unlock()
	if closed {
		l.close()
		return nil, stoppingError()
	}
	return l, nil
}

func stoppingError() error {
	return &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"}
}

func (s *Session) release(l *sharedLink) {
	s.mu.Lock()
	l.users--
	s.mu.Unlock()
}

// Transient reports whether an operation that failed with err had no effect and will find a new link or leader.
func Transient(err error) bool {
	if e, refused := errors.AsType[*protocol.Error](err); refused {
		return e.Code == protocol.NotLeader || e.Code == protocol.UnknownHandle || e.Code == protocol.ShuttingDown && errors.Is(err, ErrLinkClosed)
	}
	return errors.Is(err, ErrLinkClosed)
}

// Repeat calls try until it returns an error that is not transient, or ctx ends. It also waits for a new queue to
// read its topic's older messages.
func Repeat(ctx context.Context, try func() error) error { return repeatUntil(ctx, nil, try) }

// repeatUntil implements Repeat, with growing pauses. It also gives up when done is closed.
func repeatUntil(ctx context.Context, done <-chan struct{}, try func() error) error {
	for pause := time.Duration(0); ; pause = min(2*pause+time.Millisecond, 200*time.Millisecond) {
		err := try()
		// A queue that is still backfilling refuses requests only for a while, so that error is repeated too.
		backfills := rpc.QueueBackfilling.Matches(err)
		if err == nil || !Transient(err) && !backfills {
			return err
		}
		select {
		case <-time.After(pause):
		case <-done:
			return stoppingError()
		case <-ctx.Done():
			if backfills {
				return err
			}
			return &protocol.Error{Code: protocol.NotLeader, Detail: "no leader served the request in time: " + err.Error()}
		}
	}
}

// onLink calls use with one of the session's connections, and again after each transient error, such as a lost
// connection or a change of leader. Sessions.Close also ends the retries, because the requests of Jobs outlast their
// callers.
func (s *Session) onLink(ctx context.Context, use func(*sharedLink) error) error {
	return repeatUntil(ctx, s.done, func() error {
		l, err := s.acquire(ctx, partitionName{}, linkUse{})
		if err != nil {
			return err
		}
		defer s.release(l)
		return use(l)
	})
}

// Connect opens a link unless the session has one, which shows that the broker still accepts its credentials.
func (s *Session) Connect(ctx context.Context) error {
	return s.onLink(ctx, func(*sharedLink) error { return nil })
}

// Ask sends a request that names no partition and can be repeated, and returns the payload of its response.
func (s *Session) Ask(ctx context.Context, op protocol.Opcode, flags uint16, key string, m Message) (payload []byte, err error) {
	r := newRequest(ctx, op, flags, key, m)
	err = s.onLink(ctx, func(l *sharedLink) (err error) {
		payload, err = r.attempt(ctx, l)
		return err
	})
	return payload, r.result(err)
}

// AskOnce is Ask for a request that must not take effect twice. If the link fails after it was sent, the outcome is unknown.
func (s *Session) AskOnce(ctx context.Context, op protocol.Opcode, flags uint16, key string, m Message) (payload []byte, err error) {
	r := newRequest(ctx, op, flags, key, m)
	err = s.onLink(ctx, func(l *sharedLink) (err error) {
		payload, err = r.attempt(ctx, l)
		return r.result(err)
	})
	return payload, err
}

// Transact sends an encoded transaction. It is not repeated once it may have taken effect.
func (s *Session) Transact(ctx context.Context, source string, request []byte) error {
	return s.onLink(ctx, func(l *sharedLink) error { return l.transact(ctx, source, request) })
}

// Inspect asks the broker for what a publish needs to know about a topic, such as its partitions, leaders and size
// limit, and caches the answer for Recent. With create, a missing topic is created if that is allowed. The result also
// has the topic's shared counter for NextPartition, which starts at a different value for each topic.
func (s *Session) Inspect(ctx context.Context, topic string, create bool) (facts TopicFacts, err error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return facts, err
	}
	facts.at, facts.epoch = time.Now(), s.topicEpoch.Load()
	err = s.onLink(ctx, func(l *sharedLink) error {
		reply, err := l.inspect(ctx, topic, create)
		facts.Partitions, facts.MaxMessage, facts.Items = reply.Partitions, reply.MaxMessage, reply.items
		facts.Led, facts.Routes = adminwire.LedIn(&reply.routes), reply.routes.Partitions
		facts.isolate, facts.KeyHash = reply.isolate, reply.keyHash
		return err
	})
	if err == nil && s.options.Host != nil {
		err = s.watch(ctx, topic, &facts)
	}
	if err == nil {
		facts.rotation = s.rotations.Get(topic, (*atomic.Uint32).Store)
		s.mu.Lock()
		s.topics[topic] = facts
		s.mu.Unlock()
	}
	return facts, err
}

// watch sets facts.Grown, the channel that this node closes when the topic gains partitions. The number in facts came
// from a partition's leader. If this node knows another number, it catches up with the cluster and takes the larger
// one, so that the channel covers all growth after that.
func (s *Session) watch(ctx context.Context, topic string, facts *TopicFacts) error {
	host, err := s.options.Host(ctx)
	if err != nil {
		return err
	}
	local := host.Topic(topic)
	if local.Partitions != facts.Partitions { // this node may be the one that is behind
		host.Refresh(ctx)
		local = host.Topic(topic)
	}
	facts.Partitions, facts.Grown = max(facts.Partitions, local.Partitions), local.Grown
	return nil
}

// Publishable returns recent facts about a topic, and creates the topic if it is missing and may be created.
func (s *Session) Publishable(ctx context.Context, topic string) (TopicFacts, error) {
	return s.Recent(ctx, topic, true)
}

// Recent is Inspect with a cache. It uses an answer from the last second, unless this node knows that the topic has
// changed since.
func (s *Session) Recent(ctx context.Context, topic string, create bool) (TopicFacts, error) {
	s.mu.Lock()
	facts, ok := s.topics[topic]
	s.mu.Unlock()
	if ok && facts.epoch == s.topicEpoch.Load() && time.Since(facts.at) < topicFactsAge {
		// Only a session in the broker's own process can check the node's metadata.
		if s.options.Host == nil {
			return facts, nil
		}
		// The topic may have been changed over TCP or through another node.
		if host, err := s.options.Host(ctx); err == nil && host.Topic(topic).Partitions == facts.Partitions {
			select {
			case <-facts.Grown:
				// The topic may have gained partitions.
			default:
				return facts, nil
			}
		}
	}
	return s.Inspect(ctx, topic, create)
}

// onHandle calls use with the handle of a partition, opening the partition if necessary, and again after each transient
// error. of is the kind of traffic, which chooses the connection. use must release the handle and its connection. A
// cached handle may belong to a deleted topic, so its UNKNOWN_TOPIC also leads to another try.
func (s *Session) onHandle(ctx context.Context, name partitionName, of linkUse, use func(*handle) error) error {
	return repeatUntil(ctx, s.done, func() error {
		l, err := s.acquire(ctx, name, of)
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

// identify notes the ID of a handle's topic before the first publish, so that responses can name the topic that the
// messages went to. If the topic was replaced since OPEN, the ID is wrong, but the broker then refuses the publish.
func (s *Session) identify(ctx context.Context, h *handle) error {
	if s.options.Host == nil || h.topicID.Load() != 0 {
		return nil
	}
	host, err := s.options.Host(ctx)
	if err == nil {
		h.topicID.CompareAndSwap(0, host.Topic(h.name.topic).ID)
	}
	return err
}

// Produce publishes encoded frames to a partition, and waits for the acknowledgement. It repeats the publish only after
// errors that show that nothing was stored. Frames that are costly to validate against the topic's schema go over a
// separate connection, so that they do not delay other requests.
func (s *Session) Produce(ctx context.Context, topic string, partition uint32, level protocol.Level, flags uint32, frames []byte) (r *Run, err error) {
	use := linkUse{traffic: publishes}
	if schemawire.Costly(frames) {
		if facts, err := s.Recent(ctx, topic, false); err == nil && facts.isolate { // the run itself reports an error
			use = linkUse{costlyRuns, topic}
		}
	}
	err = s.onHandle(ctx, partitionName{topic, partition}, use, func(h *handle) (err error) {
		if err = s.identify(ctx, h); err == nil {
			r, err = h.produce(ctx, level, flags, frames)
		}
		h.release(err)
		s.release(h.link)
		return err
	})
	return r, err
}

// Subscribe starts a subscription that delivers to in, and returns the payload of the response.
func (s *Session) Subscribe(ctx context.Context, topic string, partition uint32, in *Inbox, slot int, op protocol.Opcode, build func(id uint32) Message) (sub *Subscription, reply []byte, err error) {
	err = s.onHandle(ctx, partitionName{topic, partition}, linkUse{traffic: trafficOf(op, in)}, func(h *handle) (err error) {
		sub = &Subscription{handle: h, session: s, Inbox: in, Slot: slot}
		if reply, err = sub.start(ctx, op, build); err != nil {
			sub.unsubscribe()
			sub = nil
		}
		return err
	})
	return sub, reply, err
}

// InParallel calls do for 0 to n-1, with one goroutine for every share of calls and at most fanOut. Calls that wait for
// the disk take a share of 1; quick ones take more, because many requests at once would need many stacks.
func InParallel(n, share int, do func(i int)) {
	concurrent.Range(n, min((n+share-1)/share, fanOut), do)
}

// Each is InParallel that returns the first error by index.
func Each(n, share int, do func(i int) error) error {
	if n == 1 {
		return do(0)
	}
	errs := make([]error, n)
	InParallel(n, share, func(i int) { errs[i] = do(i) })
	return cmp.Or(errs...)
}
