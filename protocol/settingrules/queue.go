package settingrules

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file has the rules that span several settings of a queue. A request may name only some settings, so
// these rules apply to the settings that the queue would have afterwards.

// DeadLetterQueue is the queue of a dead-letter topic that redrives use.
const DeadLetterQueue = "dead-letters"

// minKeyRate is 1/h, as a count for each day. It bounds how long a key is remembered, and how long it waits after a
// restart.
const minKeyRate = 24

// IsLastStop reports whether a queue of the topic holds dead letters and has no dead-letter topic for them. A letter
// that ran out of attempts there would be lost, so the queue's max_attempts does not apply.
func IsLastStop(topic string, spec *protocol.SubscriptionSpec) bool {
	holdsLetters := spec.Name == DeadLetterQueue || strings.HasSuffix(topic, protocol.DeadLetterSuffix)
	return holdsLetters && spec.DeadLetter == protocol.NoDeadLetter
}

// ApplyToQueue returns the settings of a queue after a change.
func ApplyToQueue(current, change protocol.SubscriptionSettings) protocol.SubscriptionSettings {
	next := slices.Clone(change)
	for _, old := range current {
		if _, named := protocol.TopicSettings(change).Get(old.ID); !named {
			next = append(next, old)
		}
	}
	return next
}

// WithTaggedFilter returns spec as it is sent to a peer with protocol.FeatureTaggedFields: with its filter among the
// settings. Decoding reverses that.
func WithTaggedFilter(spec protocol.SubscriptionSpec) protocol.SubscriptionSpec {
	if spec.Match == "" {
		return spec
	}
	spec.Settings = slices.Clone(spec.Settings)
	for _, value := range settings.EncodeText(spec.Match) {
		spec.Settings = append(spec.Settings, protocol.Setting{ID: settings.Match, Value: value})
	}
	spec.Match = ""
	return spec
}

// CheckQueue refuses settings that cannot work together. Those that s omits have their defaults. ttl is that of the topic.
//
// Errors: protocol.BadRequest.
func CheckQueue(queue string, s protocol.SubscriptionSettings, ttl time.Duration) error {
	on := func(id protocol.SettingID) bool { return s.Get(id) != 0 }
	namedInheritKey, _ := protocol.TopicSettings(s).Get(protocol.SettingInheritKey) // the default yields to latest
	backoffs := protocol.SubscriptionSettings{
		{ID: protocol.SettingBackoffMin, Value: s.Get(protocol.SettingBackoffMin)},
		{ID: protocol.SettingBackoffMax, Value: s.Get(protocol.SettingBackoffMax)},
	}
	if err := backoffs.Check(); err != nil {
		return err
	}
	switch {
	case on(protocol.SettingOrdered) && s.Get(protocol.SettingKeyInFlight) > 1:
		return refuse("ordered runs one message of a key at a time, so key_in_flight cannot be above 1", "set ordered=no or key_in_flight=0")
	case on(protocol.SettingBackoffFreesKey) && on(protocol.SettingOrdered):
		return refuse("with backoff_frees_key, later messages would overtake a retry, which ordered forbids", "set ordered=no and key_in_flight=1, or backoff_frees_key=no")
	case on(protocol.SettingBackoffFreesKey) && on(protocol.SettingLatest):
		return refuse("with backoff_frees_key, a retry could run after a newer message of its key, which latest is meant to prevent", "set latest=no or backoff_frees_key=no")
	case on(protocol.SettingBackoffFreesKey) && !on(protocol.SettingKeyInFlight):
		return refuse("backoff_frees_key needs key_in_flight, because without that limit a retry holds up no message", "set key_in_flight, or backoff_frees_key=no")
	case namedInheritKey != 0 && on(protocol.SettingLatest):
		return refuse("with inherit_key, the successors of a job would share its key, so latest could discard them", "set latest=no or inherit_key=no; steps can still name their keys")
	case on(protocol.SettingQuiet) && !on(protocol.SettingLatest):
		return refuse("quiet needs latest, because it waits for a newer message to replace the ready one", "set latest=yes or quiet=0")
	case on(protocol.SettingKeyRate) && s.Get(protocol.SettingKeyRate) < minKeyRate:
		return refuse("key_rate cannot be below 1/h, because every key waits for one interval after a restart",
			"set key_rate=1/h")
	}
	if err := CheckTTL(queue, s, ttl); err != nil {
		return err
	}
	limitsKeys := on(protocol.SettingKeyInFlight) || on(protocol.SettingKeyRate)
	if queue == DeadLetterQueue && (on(protocol.SettingFair) || on(protocol.SettingLatest) || limitsKeys) {
		return refuse("a redrive needs every dead letter in order, so "+queue+
			" cannot have fair, key_in_flight, key_rate or latest", "set them on the queue that runs the jobs")
	}
	return nil
}

// CheckTTL refuses a queue's quiet period if it is not shorter than the topic's ttl, because its messages would expire
// before they could run. It is separate from CheckQueue since a change of the topic must check it too.
func CheckTTL(queue string, s protocol.SubscriptionSettings, ttl time.Duration) error {
	quiet := time.Duration(s.Get(protocol.SettingQuiet)) * time.Millisecond
	if ttl == 0 || quiet < ttl {
		return nil
	}
	return refuse(fmt.Sprintf("with quiet = %v in queue %s, messages would expire first: the topic's ttl is %v", quiet, queue, ttl), "shorten quiet, or raise ttl")
}

// CheckFilter refuses a filter for a queue that must have every message.
func CheckFilter(queue string) error {
	switch queue {
	case DeadLetterQueue:
		return refuse("a redrive needs every dead letter, so "+queue+" cannot have a filter",
			"select letters when you list or redrive them, as in: millrace dlq redrive TOPIC --queue QUEUE")
	case jobwire.SQSSubscription:
		return refuse("SQS clients expect every message, so the queue "+queue+" cannot have a filter", "create another queue on the topic")
	}
	return nil
}

func refuse(detail, hint string) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: detail, Hint: hint}
}
