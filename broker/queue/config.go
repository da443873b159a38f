package queue

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Config is a subscription's settings in the form that its state machine uses.
type Config struct {
	Visibility       int64  // lease duration, ns
	BackoffMin       int64  // delay before the second delivery, ns; doubles with each further one; 0 = no delay
	BackoffMax       int64  // longest retry delay, ns
	Seed             uint64 // seed of the jitter
	MaxInFlight      int    // limit on leased messages
	ConsumerInFlight int    // limit on the messages leased to one consumer
	MaxAttempts      uint16 // deliveries before a message dies; 0 = no limit
	Jitter           uint8  // percent by which a retry delay may be shortened at random, 0 to 100
	Ordered          bool   // at most one message of a key is leased, retrying or dying at a time, but see Filter.KeyBatches
	Strict           bool   // a lower lane waits while a higher one has messages
	DeadLetters      bool   // dead messages stay dying until their dead letter is durable
	DeadExpired      bool   // expired messages are dead-lettered
	Paused           bool   // nothing is leased
	purpose          purpose

	BackoffFreesKey bool // a retrying message does not count toward KeyInFlight; ignored if Ordered

	Fair        bool          // keys take turns
	Latest      bool          // a message replaces the older ready and retrying messages of its key
	KeyInFlight int32         // limit on the leased, retrying or dying messages of a key; 0 = none
	Quiet       time.Duration // with Latest, how long a key must have had no new message
	KeyInterval time.Duration // the time between two deliveries of a key, apart from a short burst; 0 = no rate
}

// ConfigOf converts the definition of a subscription of the topic.
func ConfigOf(topic string, spec *protocol.SubscriptionSpec) Config {
	s := spec.Settings
	deadLetters := spec.DeadLetter != protocol.NoDeadLetter
	purpose := purposeOf(topic, spec)
	if purpose == forDeadLetters {
		s = withoutAttemptLimit(s)
	}
	ms := func(id protocol.SettingID) int64 { return int64(s.Get(id)) * int64(time.Millisecond) }
	return Config{
		Visibility: ms(protocol.SettingVisibility), BackoffMin: ms(protocol.SettingBackoffMin), BackoffMax: ms(protocol.SettingBackoffMax),
		Jitter: uint8(s.Get(protocol.SettingBackoffJitter)), MaxAttempts: uint16(s.Get(protocol.SettingMaxAttempts)),
		MaxInFlight: int(s.Get(protocol.SettingMaxInFlight)), ConsumerInFlight: int(s.Get(protocol.SettingConsumerInFlight)),
		Ordered: s.Get(protocol.SettingOrdered) != 0, Strict: s.Get(protocol.SettingStrictLanes) != 0,
		DeadLetters: deadLetters, DeadExpired: s.Get(protocol.SettingDeadExpired) != 0, Paused: s.Paused(),
		Fair: s.Get(protocol.SettingFair) != 0, Latest: s.Get(protocol.SettingLatest) != 0,
		KeyInFlight: int32(s.Get(protocol.SettingKeyInFlight)), Quiet: time.Duration(ms(protocol.SettingQuiet)),
		BackoffFreesKey: s.Get(protocol.SettingBackoffFreesKey) != 0, purpose: purpose,
		KeyInterval: intervalOf(s.Get(protocol.SettingKeyRate)),
	}
}

// withoutAttemptLimit returns the settings with unlimited attempts. If the settings had a limit but no backoff, as in a
// share group, it adds the default backoff. A failing message would otherwise be retried in a busy loop.
func withoutAttemptLimit(s protocol.SubscriptionSettings) protocol.SubscriptionSettings {
	change := protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 0}}
	if s.Get(protocol.SettingMaxAttempts) != 0 && s.Get(protocol.SettingBackoffMin) == 0 {
		var defaults protocol.SubscriptionSettings
		for _, id := range []protocol.SettingID{protocol.SettingBackoffMin, protocol.SettingBackoffMax} {
			change = append(change, protocol.Setting{ID: id, Value: defaults.Get(id)})
		}
	}
	return settingrules.ApplyToQueue(s, change)
}

// keyRules is the part of a Config that concerns keys. With the zero value, a queue ignores keys.
type keyRules struct {
	limit        int // of held messages; 0 = none
	quiet        time.Duration
	interval     time.Duration // between two deliveries of a key; 0 = no rate
	fair, latest bool
	backoffFrees bool // a retrying message does not hold its key
}

// locksKeys reports whether the queue must know the keys of its leased, retrying and dying messages. A limit per key
// counts those messages, and with Config.Latest they can replace older ones.
func (r keyRules) locksKeys() bool { return r.limit != 0 || r.latest }

// mayHoldBack reports whether a key can keep one of its preferred messages waiting.
func (r keyRules) mayHoldBack() bool { return r.locksKeys() || r.interval != 0 }

// holdingStates returns the states in which a message counts toward the limit of its key: leased, dying and, unless
// Config.BackoffFreesKey applies, retrying.
func (r keyRules) holdingStates() pieceState {
	if r.backoffFrees {
		return stateHeld &^ stateDelay
	}
	return stateHeld
}

// keyRules derives the rules for keys from the settings. Ordered is a limit of one message per key, and a retry always
// keeps its key then, because a later message would otherwise overtake it.
func (c *Config) keyRules() keyRules {
	rules := keyRules{limit: int(c.KeyInFlight), quiet: c.Quiet, interval: c.KeyInterval, fair: c.Fair, latest: c.Latest}
	if c.Ordered {
		rules.limit = 1
	} else if c.KeyInFlight != 0 {
		rules.backoffFrees = c.BackoffFreesKey
	}
	return rules
}

// LongestBackoff returns the retry delay in ns after the n-th delivery of a message, n from 1, without jitter:
// min(BackoffMin·2^(n−1), BackoffMax).
func (c *Config) LongestBackoff(n uint16) int64 {
	delay, double := c.BackoffMax, uint(max(n, 1)-1)
	if c.BackoffMin <= c.BackoffMax>>double { // shifting BackoffMin left could overflow
		delay = c.BackoffMin << double
	}
	if c.BackoffMin <= 0 || delay <= 0 {
		return 0
	}
	return delay
}

// backoff returns the retry delay in ns after the n-th delivery of the message at offset. It shortens LongestBackoff by
// up to Jitter percent, so that messages that failed together are not all retried at once. The jitter is a hash of the
// seed, the offset and n, so the queue needs no random number generator.
func (c *Config) backoff(n uint16, offset uint64) int64 {
	delay := c.LongestBackoff(n)
	percent := int64(min(c.Jitter, 100))
	if most := delay/100*percent + delay%100*percent/100; most > 0 {
		delay -= int64(mix(c.Seed^mix(offset)^uint64(n)) % uint64(most+1))
	}
	return delay
}

// mix spreads x over all bits (the finalizer of splitmix64, Steele, Lea, Flood 2014).
func mix(x uint64) uint64 {
	x += 0x9E3779B97F4A7C15
	x = (x ^ x>>30) * 0xBF58476D1CE4E5B9
	x = (x ^ x>>27) * 0x94D049BB133111EB
	return x ^ x>>31
}
