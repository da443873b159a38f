package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// DefaultPollInterval is how often a relay looks for new rows, unless its options say otherwise.
const DefaultPollInterval = 100 * time.Millisecond

const (
	// topicConnections is how many connections all topics use at once, because the pool may be the application's.
	topicConnections = 4

	// idleTopic is how long a topic keeps its goroutine and its producer after its last row.
	idleTopic = time.Minute

	// stopGrace is how long a relay that is stopping waits for the broker's answers and deletes their rows.
	stopGrace = 5 * time.Second

	// The wait after a failure doubles from minBackoff to maxBackoff.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
)

// RelayOptions configure a Relay. The zero value has the defaults.
type RelayOptions struct {
	Table Table

	// Strict stops a topic while it has a refused row, for topics whose order matters across keys. By default
	// only the later rows with its key wait. A topic that is stopped counts as paused.
	Strict bool

	PollInterval time.Duration // 0 = DefaultPollInterval
	Logger       *slog.Logger  // for failures and refused rows; nil = slog.Default()
}

// Relay publishes the rows of an outbox, and deletes each once the broker has stored it durably.
//
// Rows with the same topic and key are published in the order of their inserts, if their transactions did not overlap.
// Several relays can serve one table, because the broker recognizes the IDs of repeated messages. A message can still be
// stored twice after an outage of the relay, the broker or the database that outlasts the topic's id_window.
//
// A row that is at fault itself, such as one that is too large, is set aside: see Table.Refused and Table.Retry. Later
// rows with its key wait until it is retried or deleted. Any other error pauses only the row's topic, which is retried
// without limit. So does a topic that is missing, has an id_window below a minute, or has replica_ack=leader. A relay
// creates neither topics nor its table.
//
// Nothing is published while the database is read-only, or row-level security applies to its user. A broker that keeps
// its data only in memory makes nothing durable: the relay logs one warning, and still deletes the rows.
//
// It uses up to five connections. All topics together hold up to 40 MiB of rows, and one row of up to 72 MiB.
type Relay struct {
	db          *sql.DB
	client      *client.Client
	queries     queries
	options     RelayOptions
	memory      *memory
	connections *budget

	published         atomic.Uint64
	durabilityWarning sync.Once

	mu      sync.Mutex
	topics  map[string]*topicRelay // guarded by mu
	readErr error                  // guarded by mu: why the last poll failed, or nil
	polling time.Time              // guarded by mu: when the poll in progress began, or zero
}

// NewRelay returns a relay from db to the client's broker. The caller closes both after Run has returned. The client's
// user needs the rights write and describe on the topics.
//
// The relay closes a connection to PostgreSQL on which it has failed. With several hosts, open db with
// target_session_attrs=read-write and connect_timeout=5, so that the next one reaches the primary.
//
// With SQLite, give the connections a busy timeout, so that the application and the relay wait for each other's writes.
// Start the application's transactions with BEGIN IMMEDIATE, as _txlock=immediate does: one that has read cannot wait.
func NewRelay(db *sql.DB, c *client.Client, options RelayOptions) (*Relay, error) {
	q, err := options.Table.queries()
	if err != nil {
		return nil, err
	}
	if options.PollInterval < 0 {
		return nil, fmt.Errorf("outbox: PollInterval = %v is negative", options.PollInterval)
	}
	options.PollInterval = cmp.Or(options.PollInterval, DefaultPollInterval)
	options.Logger = cmp.Or(options.Logger, slog.Default())
	return &Relay{
		db: db, client: c, queries: q, options: options,
		memory: newMemory(), connections: newBudget(topicConnections), topics: map[string]*topicRelay{},
	}, nil
}

// Run relays rows until ctx ends, and then takes up to 5 s to finish those in flight. It outlasts failures of the
// database and of the broker, and logs them. Call it once.
func (r *Relay) Run(ctx context.Context) {
	var topics sync.WaitGroup
	defer topics.Wait()
	var failures failureLog
	var p poller
	for {
		r.startPoll()
		var waiting []waitingTopic
		err := r.queries.onPrimary(ctx, r.db, func(ctx context.Context, tx transaction) (err error) {
			waiting, err = p.poll(ctx, tx, r)
			return err
		})
		if ctx.Err() != nil {
			return
		}
		r.endPoll(err)
		wait := r.options.PollInterval
		if err != nil {
			wait = failures.failed(r.options.Logger, "cannot read the outbox", err)
		} else {
			failures.recovered(r.options.Logger, "the outbox can be read again")
			r.dispatch(ctx, waiting, &topics)
		}
		if concurrent.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// transact runs a topic's statements.
func (r *Relay) transact(ctx context.Context, statements work) error {
	connection := holding{budget: r.connections}
	if err := connection.await(ctx, 1); err != nil {
		return err
	}
	defer connection.resize(0)
	return r.queries.onPrimary(ctx, r.db, statements)
}

func (r *Relay) startPoll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.polling = time.Now()
}

func (r *Relay) endPoll(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readErr, r.polling = err, time.Time{}
}

// slowPoll is the time after which a poll that is still in progress counts as failed.
const slowPoll = 5 * time.Second

var errSlowPoll = fmt.Errorf("the database has not answered for over %v", slowPoll)

// dispatch wakes or starts the goroutines of the topics that have waiting rows, and stops those that are idle.
func (r *Relay) dispatch(ctx context.Context, waiting []waitingTopic, running *sync.WaitGroup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, w := range waiting {
		name := w.name
		t := r.topics[name]
		if t == nil {
			topicCtx, stop := context.WithCancel(ctx)
			t = newTopicRelay(r, name, stop)
			r.topics[name] = t
			running.Go(func() { t.run(topicCtx) })
		}
		t.lastWaiting = now
		t.oldestPolled = min(t.oldestPolled, w.oldest)
		concurrent.Wake(t.wake)
	}
	for name, t := range r.topics {
		if now.Sub(t.lastWaiting) > idleTopic {
			t.stop()
			delete(r.topics, name)
		}
	}
}

// Published returns the number of rows that the broker has confirmed to this relay, including repeats.
func (r *Relay) Published() uint64 { return r.published.Load() }

// Paused returns the error that keeps this relay from publishing to a topic, or nil. An error that keeps it from
// seeing new rows applies to every name, including the empty one.
func (r *Relay) Paused(topic string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.readErr
	if err == nil && !r.polling.IsZero() && time.Since(r.polling) > slowPoll {
		err = errSlowPoll
	}
	if t := r.topics[topic]; t != nil {
		return cmp.Or(err, t.paused)
	}
	return err
}

func (r *Relay) warnOfVolatileBroker() {
	r.durabilityWarning.Do(func() {
		r.options.Logger.Warn("the broker keeps messages only in memory and loses them when it stops, but their rows are deleted")
	})
}

// failureLog logs a lasting failure once a minute, or sooner if its reason changes, and paces the retries.
type failureLog struct {
	backoff time.Duration // 0 unless the last attempt failed
	logged  time.Time
	reason  string // that was logged last
}

// failed returns how long to wait before the next attempt.
func (f *failureLog) failed(log *slog.Logger, message string, err error) time.Duration {
	interval := time.Minute
	if err.Error() != f.reason {
		interval = 5 * time.Second // some reasons differ each time
	}
	if f.backoff == 0 || time.Since(f.logged) >= interval {
		log.Warn(message, "error", err)
		f.logged, f.reason = time.Now(), err.Error()
	}
	f.backoff = min(max(2*f.backoff, minBackoff), maxBackoff)
	return f.backoff
}

func (f *failureLog) recovered(log *slog.Logger, message string) {
	if f.backoff != 0 {
		log.Info(message)
	}
	f.backoff = 0
}
