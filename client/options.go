package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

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

const defaultName = "millrace-go"

// newConfig applies the options to the defaults, and returns all errors together. Routing is on by default, except with
// a custom Dialer, which may not be able to reach the addresses that a cluster advertises.
func newConfig(opts []Option) (config, error) {
	c := config{now: time.Now, Config: wire.Config{
		Name:           defaultName,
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

// Logger sets the logger for connection events and failed handlers. Without it, only lost messages and the problems
// of handlers and tables are logged, to slog.Default. Payloads are never logged.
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

// Routing sets whether the client connects to the addresses that the nodes of a cluster advertise, to talk to each
// partition's leader. It is on by default, and off by default with Dialer.
func Routing(on bool) Option {
	return func(c *config) error {
		c.routing = &on
		return nil
	}
}
