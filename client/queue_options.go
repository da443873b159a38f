package client

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// QueueOption configures a Queue. Client.Queue returns the errors of all invalid options, joined.
//
// Options that describe the subscription, such as Match, Visibility and MaxAttempts, apply when it is created. If it
// exists with other settings, consumers fail with protocol.Exists; see Queue.Ensure.
type QueueOption func(*queue.Config) error

// QueueHooks report failures. They are called on a goroutine of the consumer with no lock held. They
// should return quickly and must not wait for a settlement. Nil functions are skipped.
type QueueHooks struct {
	// LeaseLost is called once for each delivery whose lease expired before it was settled, so that the
	// message is redelivered. It also gets the error of a failed settlement by Work, or by AckAsync
	// without a callback. If a settlement is retried after a lost connection and finds no lease, the first
	// request may have succeeded; that case is only logged.
	LeaseLost func(d *Delivery, err error)

	// Failed is called on the worker's goroutine when a handler of Work returns an error, panics or times
	// out, before the message is settled. For a panic, err is a *PanicError. The verdict is protocol.SettleNack (which
	// dead-letters the message after its last attempt), protocol.SettleDead, or 0 if the handler settled
	// the message before it panicked. Release and Snooze are not failures.
	Failed func(d *Delivery, err error, verdict protocol.SettleVerb)
}

func newQueueConfig(name string, opts []QueueOption) (queue.Config, error) {
	c := queue.Config{
		Spec:   protocol.SubscriptionSpec{Name: name, From: protocol.Start},
		Holder: defaultHolder(),
		Extend: math.MaxInt64,
		Drain:  30 * time.Second,
		Grace:  time.Second,
	}
	var errs []error
	for _, o := range opts {
		errs = append(errs, o(&c))
	}
	errs = append(errs, checkSpec(&c.Spec))
	return c, errors.Join(errs...)
}

// checkSpec is protocol.SubscriptionSpec.Check, but reports all invalid names and settings instead of the first.
// It leaves unknown settings to the broker, which may be newer.
func checkSpec(m *protocol.SubscriptionSpec) error {
	errs := []error{protocol.ValidGroup(m.Name)}
	if m.DeadLetter != "" && m.DeadLetter != protocol.NoDeadLetter {
		errs = append(errs, protocol.ValidClientTopic(m.DeadLetter))
	}
	for _, s := range m.Settings {
		if spec := s.ID.Spec(); spec != nil {
			errs = append(errs, spec.Check(s.Value))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	known := *m
	known.Settings = settingrules.KnownTopicSettings(m.Settings)
	return known.Check()
}

// defaultHolder is program@host:pid.
func defaultHolder() string {
	host, err := os.Hostname()
	if err != nil {
		host = "?"
	}
	s := fmt.Sprintf("%s@%s:%d", filepath.Base(os.Args[0]), host, os.Getpid())
	return s[:min(len(s), protocol.MaxHolder)]
}

// setting returns an option that adds one setting to the queue's specification.
func setting(id protocol.SettingID, value uint64) QueueOption {
	return func(c *queue.Config) error {
		c.Spec.Settings = append(c.Spec.Settings, protocol.Setting{ID: id, Value: value})
		return nil
	}
}

// durationSetting returns an option that sets one of the queue's durations, or that fails if d is negative. The broker
// takes whole milliseconds. d is rounded up, because 100 µs would otherwise become 0, which turns the setting off.
func durationSetting(id protocol.SettingID, d time.Duration) QueueOption {
	if d < 0 {
		return func(*queue.Config) error {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s = %v", id.Spec().Name, d)}
		}
	}
	return setting(id, uint64(millis(d)))
}

// millis rounds up to milliseconds.
func millis(d time.Duration) int64 {
	n := int64(d / time.Millisecond)
	if d%time.Millisecond > 0 {
		n++
	}
	return n
}

// countSetting returns an option that sets one of the queue's counts. A negative n cannot be encoded, so that option
// fails; checkSpec checks the rest of the range later.
func countSetting(id protocol.SettingID, n int) QueueOption {
	if n < 0 {
		return func(*queue.Config) error {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s = %d", id.Spec().Name, n)}
		}
	}
	return setting(id, uint64(n))
}

// Subscriber marks the subscription as meant for one receiver instead of competing workers. Both kinds
// behave the same, and several connections can share either.
func Subscriber() QueueOption {
	return func(c *queue.Config) error {
		c.Spec.Kind = protocol.KindSubscriber
		return nil
	}
}

// BeginAt sets where a new subscription starts, resolved once in each partition. The default is
// protocol.Start, or the end of a deleted subscription of the same name.
//
// [From] sets the start of a read, and [InitialPosition] that of a new group.
func BeginAt(pos protocol.Position) QueueOption {
	return func(c *queue.Config) error {
		c.Spec.From = settingrules.NamedStart(pos)
		return nil
	}
}

// Match gives the subscription a filter, so that it takes only the messages with certain values of one header:
//
//	client.Match("type=order.refunded,payment.*")
//
// Each value is exact, or a prefix that ends in *. With protocol.NoFilter, Queue.Ensure removes the filter. See
// docs/applications/events.md.
func Match(pattern string) QueueOption {
	return func(c *queue.Config) error {
		if pattern == "" {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "invalid filter: it is empty", Setting: "match", Hint: "use protocol.NoFilter for none"}
		}
		c.Spec.Match = pattern
		return nil
	}
}

// Visibility sets the length of a lease, from 100 ms to 12 h; the default is 30 s. With AutoExtend it
// limits how soon a dead program's messages are redelivered, not how long a handler may run.
func Visibility(d time.Duration) QueueOption { return durationSetting(protocol.SettingVisibility, d) }

// MaxAttempts sets how many times a message is delivered before it is dead-lettered. The default is 5, the
// maximum is 255, and 0 means no limit.
func MaxAttempts(n int) QueueOption { return countSetting(protocol.SettingMaxAttempts, n) }

// Rate limits the deliveries to all workers together to n for each period, spread evenly over time. It ranges from one
// a day to a million a second; n = 0 means no limit.
func Rate(n int, period time.Duration) QueueOption {
	return rateSetting(protocol.SettingRate, n, period)
}

// KeyRate is [Rate] for each key, such as a tenant. It is at least one an hour.
func KeyRate(n int, period time.Duration) QueueOption {
	return rateSetting(protocol.SettingKeyRate, n, period)
}

func rateSetting(id protocol.SettingID, n int, period time.Duration) QueueOption {
	if n == 0 {
		return setting(id, 0)
	}
	return func(c *queue.Config) error {
		text := fmt.Sprint(n, "/", period)
		c.Warning = cmp.Or(parse.RateWarning(text), c.Warning)
		perDay, err := parse.Rate(text)
		if err != nil {
			detail := fmt.Sprintf("%s = %d/%v: %v", id.Spec().Name, n, period, err)
			return &protocol.Error{Code: protocol.BadRequest, Detail: detail}
		}
		return setting(id, perDay)(c)
	}
}

// RetryBackoff sets the delay after a nack: low before the second delivery, doubling each time up to high.
// The default is 1 s to 60 s, and the maximum is 24 h.
//
// [Backoff] sets the delay before the client repeats a connection attempt or a request.
func RetryBackoff(low, high time.Duration) QueueOption {
	return func(c *queue.Config) error {
		return errors.Join(durationSetting(protocol.SettingBackoffMin, low)(c), durationSetting(protocol.SettingBackoffMax, high)(c))
	}
}

// RetryJitter randomly shortens each backoff by up to this percentage, from 0 (the default) to 100.
func RetryJitter(percent int) QueueOption {
	return countSetting(protocol.SettingBackoffJitter, percent)
}

// Ordered leases at most one message of a key at a time, in order.
func Ordered() QueueOption { return setting(protocol.SettingOrdered, 1) }

// Fair lets the keys of a partition take turns, so that one key's backlog does not delay the others.
func Fair() QueueOption { return setting(protocol.SettingFair, 1) }

// KeyInFlight limits the messages of one key that are leased or retrying at a time; 0 means no limit.
func KeyInFlight(n int) QueueOption { return countSetting(protocol.SettingKeyInFlight, n) }

// Latest lets a message replace the older waiting messages of its key. Add Ordered to keep it from starting while an older
// one is running.
func Latest() QueueOption { return setting(protocol.SettingLatest, 1) }

// Quiet delays a message until its key has had no new one for d, but by at most ten such periods. It needs Latest.
func Quiet(d time.Duration) QueueOption { return durationSetting(protocol.SettingQuiet, d) }

// Retain counts the topic's retention from the end of each job, so that it spares unsettled messages and recent
// results. That is the default.
//
// [TopicRetention] sets the retention itself.
func Retain() QueueOption { return setting(protocol.SettingRetain, 1) }

// NoRetain lets the topic's retention remove the queue's unfinished jobs, without a dead letter unless DeadExpired is
// set.
func NoRetain() QueueOption { return setting(protocol.SettingRetain, 0) }

// BackoffFreesKey lets other messages of a key run while one waits for a retry or is snoozed. It needs KeyInFlight and
// excludes Latest.
func BackoffFreesKey() QueueOption { return setting(protocol.SettingBackoffFreesKey, 1) }

// InheritKey gives every successor, part or callback without a key the key of the job that returned it. That is the
// default, with the exceptions in docs/applications/flows.md.
func InheritKey() QueueOption { return setting(protocol.SettingInheritKey, 1) }

// NoInheritKey leaves a step without a key unless it names one, so that Fair and KeyInFlight do not count it as its job's
// tenant.
func NoInheritKey() QueueOption { return setting(protocol.SettingInheritKey, 0) }

// InheritPriority gives a successor, part or callback in the lane Normal the lane of the job that returned it, which is the
// default. Steps in other topics inherit nothing.
func InheritPriority() QueueOption { return setting(protocol.SettingInheritPriority, 1) }

// NoInheritPriority leaves a step in the lane Normal unless it names another.
func NoInheritPriority() QueueOption { return setting(protocol.SettingInheritPriority, 0) }

// StrictLanes delivers a lower lane only when all higher ones are empty, instead of giving each a share.
func StrictLanes() QueueOption { return setting(protocol.SettingStrictLanes, 1) }

// LeaseCommitted delivers a message only after its lease is as durable as the topic, so that no attempt
// goes uncounted after a broker failure.
func LeaseCommitted() QueueOption { return setting(protocol.SettingLeaseCommitted, 1) }

// DeadExpired dead-letters messages whose time to live has expired, and those that retention removes.
func DeadExpired() QueueOption { return setting(protocol.SettingDeadExpired, 1) }

// DeadLetters sets the dead-letter topic. The default is the topic's name plus protocol.DeadLetterSuffix.
func DeadLetters(topic string) QueueOption {
	return func(c *queue.Config) error {
		c.Spec.DeadLetter = topic
		if topic == "" {
			return &protocol.Error{Code: protocol.BadName, Detail: "DeadLetters: topic name is empty"}
		}
		return nil
	}
}

// NoDeadLetters counts dead messages without copying them to a dead-letter topic.
func NoDeadLetters() QueueOption {
	return func(c *queue.Config) error {
		c.Spec.DeadLetter = protocol.NoDeadLetter
		return nil
	}
}

// DisconnectTimeout removes the subscription after it has had no consumer for d, checked every 10 s. By
// default it is never removed.
func DisconnectTimeout(d time.Duration) QueueOption {
	return durationSetting(protocol.SettingDisconnectTimeout, d)
}

// NoCreate makes a missing topic or subscription an error. Without it, both are created if the broker
// allows it.
func NoCreate() QueueOption {
	return func(c *queue.Config) error {
		c.NoCreate = true
		return nil
	}
}

// Holder sets the consumer's name in leases and traces, at most 200 bytes. The default is
// program@host:pid.
func Holder(name string) QueueOption {
	return func(c *queue.Config) error {
		c.Holder = name
		if len(name) > protocol.MaxHolder {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "Holder", Actual: uint64(len(name)), Limit: protocol.MaxHolder, Setting: "holder"}
		}
		return nil
	}
}

// Prefetch fixes how many messages of one Deliveries or Work may be leased and not settled, over all partitions; at
// most 100,000, and for Work at least one for each worker. Without it the number adapts to the handler. See
// docs/applications/go.md for the costs of a fixed number.
func Prefetch(n int) QueueOption {
	return func(c *queue.Config) error {
		c.Prefetch = n
		if n > queue.MaxPrefetch {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "Prefetch", Actual: uint64(n), Limit: queue.MaxPrefetch, Setting: "consumer_in_flight"}
		}
		return positive("Prefetch", n)
	}
}

// QueuePartition consumes one partition instead of the whole topic.
//
// [OfPartition] does the same for a read, and [Partition] chooses where a message is published.
func QueuePartition(n uint32) QueueOption {
	return func(c *queue.Config) error {
		c.Partition, c.One = n, true
		if n >= protocol.MaxPartitions {
			return producer.BadPartition("QueuePartition", n)
		}
		return nil
	}
}

// AutoExtend limits how long the lease of an unsettled delivery is extended, after the handler or loop received it. By
// default there is no limit, and 0 turns extensions off.
func AutoExtend(limit time.Duration) QueueOption {
	return func(c *queue.Config) error {
		c.Extend = limit
		if limit < 0 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("AutoExtend = %v", limit)}
		}
		return nil
	}
}

// DrainTimeout limits how long Work and Deliveries wait for running handlers and pending settlements when
// they end. It must be positive; the default is 30 s.
func DrainTimeout(d time.Duration) QueueOption {
	return func(c *queue.Config) error {
		c.Drain = d
		return positive("DrainTimeout", d)
	}
}

// TimeoutHeader is the name of a message header that sets the HandlerTimeout of one job, in decimal milliseconds from 1
// to 2^31-1. Other values are ignored.
const TimeoutHeader = queue.TimeoutHeader

// HandlerTimeout sets the deadline of each handler's context in Work. A job that runs past it is nacked, whatever its
// handler returns. The default, 0, means no timeout.
func HandlerTimeout(d time.Duration) QueueOption {
	return func(c *queue.Config) error {
		c.Timeout = d
		if d < 0 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("HandlerTimeout = %v", d)}
		}
		return nil
	}
}

// CancelGrace sets how long a handler has to return after its context has ended, before Work treats it as hung. It must
// be positive; the default is 1 s.
func CancelGrace(d time.Duration) QueueOption {
	return func(c *queue.Config) error {
		c.Grace = d
		return positive("CancelGrace", d)
	}
}

// WithQueueHooks sets functions that the queue's consumers call on failures.
func WithQueueHooks(h QueueHooks) QueueOption {
	return func(c *queue.Config) error {
		c.Lost, c.Failed = nil, nil
		if h.Failed != nil {
			c.Failed = func(d *queue.Delivery, err error, verdict protocol.SettleVerb) {
				h.Failed(deliveryOf(d), err, verdict)
			}
		}
		if h.LeaseLost != nil {
			c.Lost = func(d *queue.Delivery, err error) { h.LeaseLost(deliveryOf(d), err) }
		}
		return nil
	}
}

// leaseMillis converts d to the milliseconds of a SETTLE request. It refuses a negative d, or one above hours.
func leaseMillis(what string, d time.Duration, hours int) (uint32, error) {
	if d < 0 || d > time.Duration(hours)*time.Hour {
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s of %v", what, d), Hint: fmt.Sprintf("0 to %d hours", hours)}
	}
	return uint32(millis(d)), nil
}
