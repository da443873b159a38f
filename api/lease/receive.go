package lease

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// brokerTimeout is how long the broker has for one step of a receive.
const brokerTimeout = 30 * time.Second

// leaderlessPause bounds the time for which a receive waits for no partition because one has no leader.
const leaderlessPause = 100 * time.Millisecond

// Queue names a subscription.
type Queue struct{ Topic, Name string }

// Receiver is what the receives of one process share, because a receive is too short to serve partitions fairly or to
// learn about them on its own. Log is required. It is safe for concurrent use.
type Receiver struct {
	Log       *slog.Logger
	queues    native.Table[Queue, queueState]
	waitLists native.Table[Queue, waitList] // one that is replaced still serves the receives in it
}

// Request describes one receive.
type Request struct {
	Queue      Queue
	Max        int             // messages; at least 1
	Wait       time.Duration   // for the first message
	Visibility time.Duration   // 0 = the queue's setting
	Holder     string          // the worker's name in traces and dead letters
	Create     bool            // create a missing queue and topic
	LateAcks   bool            // the receipts are for SettleLate
	Stop       <-chan struct{} // ends the wait early when it is closed

	// KeyBatches asks an ordered queue for several messages of a key, in order. A leader that lacks
	// jobwire.FlagKeyBatches gives one.
	KeyBatches bool

	// SkipSlowLeaders leaves out the partitions whose leader is slow or missing, instead of waiting for it.
	SkipSlowLeaders bool

	// Reserve is native.Inbox.Reserve, and may be nil. Messages that it refuses are released. A receive that has no
	// others fails with its error.
	Reserve func(size int) error
}

// Message is a leased message.
type Message struct {
	Receipt Receipt
	Attempt uint16
	Lane    protocol.Lane
	Record  *protocol.Record // valid during Encode
}

// Response is the protocol's side of a receive. Only the protocol knows how large a message becomes, so it encodes each
// one on arrival and says when it has enough. M is a message in its encoding.
type Response[M any] interface {
	Encode(Message) M
	// Full reports that the response takes no further message. It is false while the response is empty.
	Full() bool
	// Check is called before the messages are returned. If it fails, they are released.
	Check() error
}

// Receive leases up to in.Max messages, and returns them with the length of their leases. It waits only while it has
// none. Messages that it leased and cannot return are released, which counts no attempt.
func Receive[M any](ctx context.Context, rc *Receiver, s *native.Session, in *Request, out Response[M]) ([]M, time.Duration, error) {
	r, err := rc.begin(s, in)
	if err != nil {
		return nil, 0, err
	}
	defer r.end()
	for {
		var messages []M
		look := true
		if r.mayPark && r.waiter.mustPark() {
			look, err = r.park(ctx)
		}
		if look {
			messages, err = fetch(ctx, r, out)
		} else if err == nil {
			err = out.Check()
		}
		again := false
		if err != nil {
			again, err = r.prepareRetry(ctx, err)
		}
		if err != nil {
			return nil, 0, err
		}
		if !again {
			return messages, r.visibility(), nil
		}
	}
}

// receive is one call of Receive. An error or a new partition ends a fetcher, but the worker should not notice, so the
// deadline and the position in the wait list are kept here.
type receive struct {
	*Request
	receiver *Receiver
	session  *native.Session
	waiter   waiter
	until    time.Time
	timer    *time.Timer // fires at until

	queueVisibility time.Duration // the queue's setting
	backoff         time.Duration // after a transient error
	mayCreate       bool
	retried         bool
	partlyUp        bool // some partitions worked for the last fetcher
	mayPark         bool // it may be parked before it has looked for messages
}

// begin checks a request and starts its wait. The caller ends the result.
func (rc *Receiver) begin(s *native.Session, in *Request) (*receive, error) {
	names := protocol.QueueSubscribe{Consumer: 1, Holder: in.Holder, Spec: protocol.SubscriptionSpec{Name: in.Queue.Name}}
	if err := names.Check(); err != nil {
		return nil, err
	}
	r := &receive{Request: in, receiver: rc, session: s, backoff: time.Millisecond, mayCreate: in.Create, mayPark: in.Wait >= longWait}
	r.until, r.timer = time.Now().Add(in.Wait), time.NewTimer(in.Wait)
	r.waiter.list = rc.waitLists.Get(in.Queue, (*waitList).init)
	r.waiter.list.receives.Add(1)
	return r, nil
}

func (r *receive) end() {
	r.timer.Stop()
	r.waiter.deactivate()
	r.waiter.list.receives.Add(-1)
}

// visibility is the length of the leases that the worker gets.
func (r *receive) visibility() time.Duration { return cmp.Or(r.Visibility, r.queueVisibility) }

// inspect returns the facts of the queue's topic. Only the first fetcher relies on recent ones.
func (r *receive) inspect(ctx context.Context) (native.TopicFacts, error) {
	if r.retried {
		return r.session.Inspect(ctx, r.Queue.Topic, false)
	}
	return r.session.Recent(ctx, r.Queue.Topic, false)
}

// fetch leases messages with a new fetcher. It returns an error only if it has none.
func fetch[M any](ctx context.Context, r *receive, out Response[M]) ([]M, error) {
	var messages []M
	f := &fetcher{receive: r, consumer: newConsumer(), inbox: native.NewInbox(), subs: map[int]*subscription{}, full: out.Full}
	f.encode = func(m Message) { messages = append(messages, out.Encode(m)) }
	f.expect = func(n int) { messages = slices.Grow(messages, n) }
	f.inbox.Reserve = r.Reserve
	r.queueVisibility = 0 // the new subscriptions tell the current setting
	err := f.collect(ctx)
	if len(f.taken) > 0 {
		r.waiter.gotMessages(f.waited)
	}
	r.partlyUp = f.picker.any(isSubscribed)
	errs, err := f.finish(ctx, err, out.Check)
	if partitions := f.picker.partitions; partitions != nil && !f.releasing {
		f.queue.spare.Put(&partitions)
	}
	r.mayCreate = r.mayCreate && !f.waited // a queue that is deleted during the wait stays deleted
	kept := messages[:0]
	for i := range errs { // withholding these because of the others would cost them an attempt
		if errs[i] == nil {
			kept = append(kept, messages[i])
		}
		err = cmp.Or(err, errs[i])
	}
	if len(kept) > 0 {
		return kept, nil
	}
	return nil, err
}

// prepareRetry prepares another fetcher after an error. If there is to be none, it returns the error of the receive, or nil
// for an empty response.
func (r *receive) prepareRetry(ctx context.Context, err error) (again bool, final error) {
	first, delay := !r.retried, r.backoff
	r.retried, r.backoff = true, min(2*delay, time.Second)
	if r.partlyUp {
		delay = min(delay, leaderlessPause)
	}
	r.timer.Reset(time.Until(r.until)) // the fetcher may have taken its only value
	switch {
	case r.mayCreate && (errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)):
		r.mayCreate = false
		err = create(ctx, r.session, r.Queue)
		return err == nil, err
	case errors.Is(err, errMustPark):
		r.mayPark = true
		return r.mayWait(), nil
	case errors.Is(err, native.ErrGrown), first && errors.Is(err, protocol.UnknownPartition): // the next fetcher asks again
		return true, nil
	case errors.Is(err, protocol.LeaseLost): // the leases ended before the response, so nothing was received
		return r.mayWait(), nil
	case errors.Is(err, protocol.NoQuorum) && r.partlyUp && r.mayWait(): // a worker that got the error would pause
		return concurrent.Sleep(ctx, delay) == nil, ctx.Err()
	case native.Transient(err):
		select {
		case <-time.After(delay):
			return true, nil
		case <-r.timer.C:
		case <-ctx.Done():
		}
	}
	return false, err
}

// mayWait reports whether the wait has neither passed nor been stopped.
func (r *receive) mayWait() bool {
	select {
	case <-r.Stop:
		return false
	default:
		return time.Now().Before(r.until)
	}
}

// newConsumer returns a consumer number, which is never 0.
func newConsumer() uint64 { return rand.Uint64() | 1 }

// create creates a queue, and its topic if that is missing.
func create(ctx context.Context, s *native.Session, q Queue) error {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	_, err := s.Ask(ctx, protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, q.Topic, &protocol.SubscriptionSpec{Name: q.Name})
	return err
}
