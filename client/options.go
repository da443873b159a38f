package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// config holds the options of a Client.
type config struct {
	wire.Config
	anyAddr   bool          // Dialer is set, so addresses may have any form
	routing   *bool         // nil = the default
	wait      time.Duration // WaitForBroker
	refused   func(topic string, partition uint32, err error)
	now       func() time.Time
	intercept interceptors

	defaultAddr string // FromEnvironment
}

// DefaultAddr is the broker's default listen address. Open uses it for an empty address.
const DefaultAddr = "127.0.0.1:7654"

// Option configures a Client. Open returns the errors of all invalid options, joined.
type Option func(*config) error

// Hooks report connection events. They are called on a goroutine of the client with no lock held. They
// should return quickly, and must not call Close, which would deadlock. Nil functions are skipped.
type Hooks struct {
	// Connected is called after each successful HELLO, on the shared connection and on those of consumers. Neither it
	// nor Disconnected is called for the additional connections of Routing.
	Connected func(addr string)

	// Disconnected is called when a connection is lost, and after each failed attempt to connect. retryIn
	// is the time until the next attempt.
	Disconnected func(addr string, err error, retryIn time.Duration)

	// Refused is called each time the broker refuses a producer's messages with a transient error, such as
	// NO_SPACE. The producer retries them until DeliveryTimeout.
	Refused func(topic string, partition uint32, err error)
}

// newConfig applies the options to the defaults, and returns all errors together. Routing is on by default, except with
// a custom Dialer, which may not be able to reach the addresses that a cluster advertises.
func newConfig(opts []Option) (config, error) {
	c := config{now: time.Now, Config: wire.Config{
		Name:           "millrace-go",
		Dial:           netutil.Dialer{}.DialContext,
		DialTimeout:    5 * time.Second,
		RequestTimeout: 10 * time.Second,
		BackoffLow:     20 * time.Millisecond,
		BackoffHigh:    2 * time.Second,
		Log:            slog.New(slog.DiscardHandler),
	}}
	var errs []error
	for _, o := range opts {
		errs = append(errs, o(&c))
	}
	c.Routing = !c.anyAddr
	if c.routing != nil {
		c.Routing = *c.routing
	}
	return c, errors.Join(errs...)
}

func positive[T int | time.Duration](what string, v T) error {
	if v <= 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s = %v, must be positive", what, v)}
	}
	return nil
}

// Name sets the client's name in the broker's logs, at most 200 bytes.
//
// [ProducerName] names a producer so that it fences its predecessors, [Instance] names a static member of a group,
// and [Holder] names a consumer in leases and traces.
func Name(name string) Option {
	return func(c *config) error {
		if len(name) > protocol.MaxName {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "client name", Actual: uint64(len(name)), Limit: protocol.MaxName, Setting: "Name"}
		}
		c.Name = name
		return nil
	}
}

// Dialer replaces the TCP dialer, for proxies, tests and other transports. The address may then have any
// form that the dialer accepts. The dialer gets only the addresses that Open was given, unless Routing is set.
func Dialer(dial func(ctx context.Context, network, addr string) (net.Conn, error)) Option {
	return func(c *config) error {
		if dial == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "Dialer = nil"}
		}
		c.Dial, c.anyAddr = dial, true
		return nil
	}
}

// DialTimeout limits one attempt to connect. The default is 5 s.
func DialTimeout(d time.Duration) Option {
	return func(c *config) error {
		c.DialTimeout = d
		return positive("DialTimeout", d)
	}
}

// WaitForBroker makes Open retry for up to d, with Backoff, while the broker is unreachable. By default
// Open tries once. It never retries if the broker rejects the client.
func WaitForBroker(d time.Duration) Option {
	return func(c *config) error {
		c.wait = d
		return positive("WaitForBroker", d)
	}
}

// RequestTimeout limits one administrative call, including reconnects and retries, unless its context ends
// sooner. The default is 10 s. CreateTopic is not retried after protocol.NoSpace.
func RequestTimeout(d time.Duration) Option {
	return func(c *config) error {
		c.RequestTimeout = d
		return positive("RequestTimeout", d)
	}
}

// SilenceTimeout replaces a connection on which nothing has arrived for d, not even the answer to a ping. The default,
// which is also the maximum, is 2.5 of the broker's ping intervals: 25 s.
func SilenceTimeout(d time.Duration) Option {
	return func(c *config) error {
		c.SilenceTimeout = d
		return positive("SilenceTimeout", d)
	}
}

// Backoff sets the range of the jittered exponential delay between retries. The default is 20 ms to 2 s, and the
// maximum is 1 h.
//
// This delay applies to the client's own connections and requests. [RetryBackoff] sets the delay before a queue
// delivers a failed job again.
func Backoff(low, high time.Duration) Option {
	return func(c *config) error {
		c.BackoffLow, c.BackoffHigh = low, high
		if low > high || high > time.Hour {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Backoff from %v to %v", low, high)}
		}
		return positive("Backoff", low)
	}
}

// Logger sets the logger for connection events and failed handlers. Without it, only problems of handlers and tables
// are logged, to slog.Default. Payloads are never logged.
func Logger(log *slog.Logger) Option {
	return func(c *config) error {
		if log != nil {
			c.Log = log
		}
		return nil
	}
}

// Clock sets the wall clock from which Message.Delay and Message.TTL are counted; the default is time.Now.
// It is for tests that move the broker's clock. Timeouts do not use it.
func Clock(now func() time.Time) Option {
	return func(c *config) error {
		c.now = now
		if now == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "Clock = nil"}
		}
		return nil
	}
}

// WithHooks sets functions to call on connection events.
func WithHooks(h Hooks) Option {
	return func(c *config) error {
		c.Connected, c.Disconnected, c.refused = h.Connected, h.Disconnected, h.Refused
		return nil
	}
}

// producerConfig holds the options of a Producer.
type producerConfig struct {
	onLost  *func(topic string, partition uint32, err error) // a pointer keeps the struct comparable, as it was released
	keyHash *func(key []byte) uint32                         // likewise; nil = the topic's

	linger        time.Duration
	batchBytes    int
	runBytes      int // up to which runSizer lets runs grow
	batchRecords  int
	maxRecords    int
	maxBytes      int
	maxBytesLZ4   int // up to which bufferGrowth raises maxBytes
	failWhenFull  bool
	level         protocol.Level
	timeout       time.Duration
	maxInFlight   int
	noRetry       bool
	shareTickets  bool
	failOnBacklog bool
	waitOnBacklog bool
	fullTopics    *fullTopics // of a redrive: the exceptions to waitOnBacklog
	openFlags     uint8       // of protocol.Open
	redriveTo     addressee   // the subscription that the messages are meant for
	oversized     bool        // batches are sent as LZ4, and only the broker checks the size of a message
	converted     bool        // runs have the flag rpc.RunConverted
	unnumbered    bool
	numbered      bool   // neither unnumbered nor noRetry
	name          string // "" = none

	transactional      bool // it is the sender of a TransactionalProducer
	transactionTimeout time.Duration
}

// SetUsualRunBytes is BatchBytes for the simulation, whose runs must grow although it has little data.
func (c *producerConfig) SetUsualRunBytes(n int) { c.batchBytes = n }

// ProducerOption configures a Producer. NewProducer returns the errors of invalid options.
type ProducerOption func(*producerConfig) error

// newProducerConfig applies the options to the defaults, and refuses combinations that cannot work. It returns all
// errors together.
func newProducerConfig(opts []ProducerOption) (producerConfig, error) {
	c := producerConfig{
		batchBytes:   256 << 10,
		runBytes:     protocol.MaxRun,
		batchRecords: protocol.MaxRecords,
		maxRecords:   1 << 20,
		maxBytes:     8 << 20,
		maxBytesLZ4:  32 << 20,
		level:        protocol.LevelTopic,
		timeout:      30 * time.Second,
		maxInFlight:  16,
	}
	var errs []error
	for _, o := range opts {
		errs = append(errs, o(&c))
	}
	c.numbered = !c.unnumbered && !c.noRetry
	if c.name != "" && (!c.numbered || c.level == protocol.LevelNone) {
		errs = append(errs, &protocol.Error{Code: protocol.BadRequest, Detail: "ProducerName cannot be used with Unnumbered, NoRetry or Durable(none): fencing needs sequence numbers and acknowledgements", Setting: "ProducerName"})
	}
	return c, errors.Join(errs...)
}

// ProducerName gives the producer a persistent name of 1 to 200 bytes. From its first message in a partition, earlier
// producers with the name get protocol.Fenced there. Use it when only one instance may publish and the previous one
// might still be alive.
//
// [Name] only labels the client in the broker's logs.
func ProducerName(name string) ProducerOption {
	return func(c *producerConfig) error {
		c.name = name
		if len(name) == 0 || len(name) > protocol.MaxName {
			return &protocol.Error{Code: protocol.BadName, Detail: "bytes of a producer's name", Actual: uint64(len(name)), Limit: protocol.MaxName, Setting: "ProducerName"}
		}
		return nil
	}
}

// NoTopicCreation makes a message for a missing topic fail with protocol.UnknownTopic. By default the broker may
// create the topic.
func NoTopicCreation() ProducerOption {
	return func(c *producerConfig) error {
		c.openFlags = protocol.OpenNoCreate
		return nil
	}
}

// Unnumbered turns off idempotence, so a message that is sent again after a lost connection may be stored
// twice. It suits brokers with many thousands of producers that each publish little.
func Unnumbered() ProducerOption {
	return func(c *producerConfig) error {
		c.unnumbered = true
		return nil
	}
}

// Linger waits up to d for more messages before sending a batch to an idle partition. The default is 0.
func Linger(d time.Duration) ProducerOption {
	return func(c *producerConfig) error {
		c.linger = d
		if d < 0 || d > time.Minute {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Linger = %v, must be 0 to 1m", d)}
		}
		return nil
	}
}

// BatchBytes limits the size of a batch, and of a run of batches. The maximum is 4 MiB, and a larger message is sent by
// itself.
func BatchBytes(n int) ProducerOption {
	return func(c *producerConfig) error {
		c.batchBytes, c.runBytes = n, n
		if n > protocol.MaxRun {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "BatchBytes", Actual: uint64(n), Limit: protocol.MaxRun, Setting: "run"}
		}
		return positive("BatchBytes", n)
	}
}

// BatchRecords limits the messages in a batch. The default is 1,048,576, the most that a frame holds.
func BatchRecords(n int) ProducerOption {
	return func(c *producerConfig) error {
		c.batchRecords = n
		if n > protocol.MaxRecords {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "BatchRecords", Actual: uint64(n), Limit: protocol.MaxRecords, Setting: "records_per_frame"}
		}
		return positive("BatchRecords", n)
	}
}

// MaxBuffered limits the producer's pending messages and their bytes before compression. The default is 1,048,576
// messages and 8 MiB. See docs/reference/go.md for when a larger buffer helps.
func MaxBuffered(records, bytes int) ProducerOption {
	return func(c *producerConfig) error {
		c.maxRecords, c.maxBytes, c.maxBytesLZ4 = records, bytes, bytes
		if records > wire.BudgetRecords || uint64(bytes) > wire.BudgetBytes {
			return &protocol.Error{Code: protocol.TooLarge, Detail: fmt.Sprintf("MaxBuffered(%d, %d)", records, bytes),
				Actual: uint64(records), Limit: wire.BudgetRecords, Setting: "MaxBuffered"}
		}
		return errors.Join(positive("MaxBuffered records", records), positive("MaxBuffered bytes", bytes))
	}
}

// FailWhenFull makes Send and Async return ErrBufferFull at once when the buffer is full. By
// default Send waits for room until its context ends, and Async until DeliveryTimeout.
func FailWhenFull() ProducerOption {
	return func(c *producerConfig) error {
		c.failWhenFull = true
		return nil
	}
}

// Durable requests a durability level. The default is protocol.LevelTopic, the topic's minimum but at least
// protocol.LevelWritten. With protocol.LevelNone, if the topic allows it, a message counts as delivered once it is
// written to the socket: its Ack has no offset, and it can be lost.
func Durable(level protocol.Level) ProducerOption {
	return func(c *producerConfig) error {
		c.level = level
		if level > protocol.LevelQuorum && level != protocol.LevelTopic {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "Durable(" + level.String() + ")"}
		}
		return nil
	}
}

// DeliveryTimeout limits how long a message waits without progress, including retries. The default is 30 s. To limit
// the whole time, pass a context to Send or Close.
func DeliveryTimeout(d time.Duration) ProducerOption {
	return func(c *producerConfig) error {
		c.timeout = d
		return positive("DeliveryTimeout", d)
	}
}

// MaxInFlight limits the unacknowledged runs of batches per partition. The default is 16, of which an idempotent
// producer uses at most 5.
//
// This option is for producers. For queues, see [Prefetch] and [KeyInFlight].
func MaxInFlight(runs int) ProducerOption {
	return func(c *producerConfig) error {
		c.maxInFlight = runs
		if runs > 1024 {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "MaxInFlight", Actual: uint64(runs), Limit: 1024, Setting: "MaxInFlight"}
		}
		return positive("MaxInFlight", runs)
	}
}

// NoRetry fails a message at the first error or lost connection, instead of retrying until
// DeliveryTimeout. Messages in flight on a lost connection end in protocol.UnknownOutcome. Nothing is sent
// twice, so batches are not numbered.
func NoRetry() ProducerOption {
	return func(c *producerConfig) error {
		c.noRetry = true
		return nil
	}
}

// ShareTickets lets consecutive scheduled messages with the same DeliverAt, lane and expiry share a frame
// and its ticket, for programs that schedule many at once. They are then cancelled, rescheduled and
// released together. By default each has its own ticket.
func ShareTickets() ProducerOption {
	return func(c *producerConfig) error {
		c.shareTickets = true
		return nil
	}
}

// ReadOption configures a reader. The iterator yields an invalid option as its only error.
type ReadOption func(*reader.Config) error

// From starts at a position, resolved in each partition; default protocol.Start.
//
// [BeginAt] sets the start of a new queue, and [InitialPosition] that of a new group.
func From(pos protocol.Position) ReadOption {
	return func(c *reader.Config) error {
		c.From = pos
		return nil
	}
}

// Until stops before a position. It is resolved once per partition, when reading of that partition starts,
// so Until(protocol.End) reads the existing records and stops. By default a reader follows the topic
// indefinitely.
func Until(pos protocol.Position) ReadOption {
	return func(c *reader.Config) error {
		c.To, c.Bounded = pos, true
		return nil
	}
}

// OnCaughtUp calls f once, between two iterations, when the loop has had all records that the topic held at its start.
// The loop then follows the topic. It cannot be used with Until.
func OnCaughtUp(f func()) ReadOption {
	return func(c *reader.Config) error {
		c.CaughtUp = f
		return nil
	}
}

// OfPartition reads one partition instead of the whole topic.
//
// [QueuePartition] does the same for a queue, and [Partition] chooses where a message is published.
func OfPartition(n uint32) ReadOption {
	return func(c *reader.Config) error {
		c.Partition, c.One = n, true
		if n >= protocol.MaxPartitions {
			return &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("partition %d", n), Actual: uint64(n), Limit: protocol.MaxPartitions - 1, Setting: "partitions_per_topic"}
		}
		return nil
	}
}

// CreditBytes sets how many bytes the broker may send ahead of the loop, from 64 KiB to 1 GiB; the default
// is 8 MiB. The partitions share it, with at least 64 KiB each. A single larger frame is still delivered.
func CreditBytes(n int) ReadOption {
	return func(c *reader.Config) error {
		c.Credit = n
		if n < reader.MinCredit || n > 1<<30 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("CreditBytes = %d, must be %d to %d", n, reader.MinCredit, 1<<30)}
		}
		return nil
	}
}

// MaxRecords stops after n records. The default of 0 means no limit.
func MaxRecords(n uint64) ReadOption {
	return func(c *reader.Config) error {
		c.MaxRecords = n
		return nil
	}
}

// SkipCorrupt continues after damage: the iterator yields the *CorruptError and then the following
// records. Without it, the error ends the iterator.
func SkipCorrupt() ReadOption {
	return func(c *reader.Config) error {
		c.SkipCorrupt = true
		return nil
	}
}
