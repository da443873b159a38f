package protocol

import (
	"errors"
	"math"
	"strings"

	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// SubscriptionSpec is the definition of a queue.
//
//wire:message label=SUBSCRIPTION_CREATE
type SubscriptionSpec struct {
	Kind     SubscriptionKind     `wire:"means=subscription kind"`
	Name     string               // same rules as group names
	From     Position             // the start position, resolved once per partition at creation
	Settings SubscriptionSettings // queue settings; an omitted setting has its default

	// DeadLetter is its dead-letter topic; empty = the topic's name plus .dlq; - (NoDeadLetter) = none. With the feature
	// filters, a zero byte and the queue's filter may follow on the wire; in a request, the filter - means none.
	DeadLetter string

	// Match is its filter: one header with exact values and prefixes, such as "type=order.refunded,payment.*". In a
	// request, empty leaves the filter of an existing subscription as it is, and NoFilter means none. AppendTo encodes it
	// at the end of deadLetter, after a zero byte; see FeatureFilters. Decode also reads it among the settings; see
	// FeatureTaggedFields.
	Match string `json:",omitempty" wire:"-"`
}

func (m *SubscriptionSpec) appendTo(dst []byte) []byte {
	dst = appendString(append(dst, uint8(m.Kind)), m.Name)
	dst = m.From.appendTo(dst)
	dst = TopicSettings(m.Settings).AppendTo(dst)
	return appendString(dst, m.lastString())
}

// decode reads a queue's definition. It is written by hand because the filter has no field of its own: it arrives
// either after the dead-letter topic in the last string, or split over several settings. The limit on the number of
// settings is therefore checked only after the filter has been taken out.
func (m *SubscriptionSpec) decode(c *cursor) {
	*m = SubscriptionSpec{Kind: SubscriptionKind(c.u8()), Name: c.str(), From: c.position(),
		Settings: SubscriptionSettings(c.settingsUpTo(maxSettings + settings.TextItems(match.MaxBytes)))}
	m.setLastString(c.str())
	if err := m.takeTaggedFilter(); err != nil {
		c.refusal = "the filter among the settings is invalid: " + err.Error()
	}
	if len(m.Settings) > maxSettings {
		c.bad = true
	}
}

// takeTaggedFilter moves a filter from among the settings to Match, so that it is stored in the form that every release
// reads. It refuses a filter that is malformed, empty, or given in both forms.
func (m *SubscriptionSpec) takeTaggedFilter() error {
	var values []uint64
	rest := m.Settings[:0]
	for _, s := range m.Settings {
		if s.ID == settings.Match {
			values = append(values, s.Value)
		} else {
			rest = append(rest, s)
		}
	}
	if values == nil {
		return nil
	}
	if len(rest) == 0 {
		rest = nil
	}
	m.Settings = rest
	text, err := settings.DecodeText(values)
	switch {
	case err != nil:
		return err
	case text == "":
		return errors.New("it is empty; the filter " + NoFilter + " means none")
	case m.Match != "" || strings.Contains(m.DeadLetter, matchSeparator):
		return errors.New("it is given both there and after the dead-letter topic")
	case len(m.DeadLetter)+len(matchSeparator)+len(text) > math.MaxUint16: // for AppendTo
		return errors.New("it is too long together with the dead-letter topic")
	}
	m.Match = text
	return nil
}

// Check refuses invalid names, settings, filters and kinds.
func (m *SubscriptionSpec) Check() error {
	if m.Kind > KindSubscriber {
		return &Error{Code: BadRequest, Detail: "queue of unknown " + m.Kind.String()}
	}
	if err := ValidGroup(m.Name); err != nil {
		return err
	}
	if m.DeadLetter != "" && m.DeadLetter != NoDeadLetter {
		if err := ValidClientTopic(m.DeadLetter); err != nil {
			return err
		}
	}
	if err := checkMatch(m.Match); err != nil {
		return err
	}
	return m.Settings.Check()
}

// FeatureFilters in HELLO means that its sender knows SubscriptionSpec.Match. Neither side sends a filter to a peer
// without it.
const FeatureFilters uint64 = 1 << 39

// NoFilter as SubscriptionSpec.Match in a request means that the subscription takes every message. It removes a filter.
const NoFilter = "-"

// matchSeparator precedes the filter in the last string of a SubscriptionSpec. No topic's name contains it, so a broker
// that does not know filters refuses the request instead of creating a queue without one.
const matchSeparator = "\x00"

// lastString returns the last string of the encoded definition: the dead-letter topic, followed by a zero byte and the
// filter if there is one. The filter has no field of its own, so that the message keeps the layout that older releases
// read.
func (m *SubscriptionSpec) lastString() string {
	if m.Match == "" {
		return m.DeadLetter
	}
	return m.DeadLetter + matchSeparator + m.Match
}

// setLastString splits the last string of an encoded definition into the dead-letter topic and the filter, which
// follows a zero byte.
func (m *SubscriptionSpec) setLastString(s string) {
	m.DeadLetter, m.Match, _ = strings.Cut(s, matchSeparator)
	if m.Match == "" {
		m.DeadLetter = s // so that Check refuses a separator without a filter
	}
}

func checkMatch(text string) error {
	if text == "" || text == NoFilter {
		return nil
	}
	if _, err := match.Parse(text); err != nil {
		return &Error{Code: BadRequest, Detail: "invalid filter: " + err.Error(), Setting: "match",
			Hint: "name one header and its exact values or prefixes, as in type=order.refunded,payment.*"}
	}
	return nil
}
