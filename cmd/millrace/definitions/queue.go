package definitions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/api/jobs"
	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The keys of a queue, besides its settings.
const (
	keyMatch       = "match"
	keyDeadLetters = "dead_letters"
	keyStart       = "start"
	keyKind        = "kind"
)

const (
	none           = "none" // no filter, or no dead-letter topic
	subscriberKind = "subscriber"
	// alterAttempts bounds how often a change of a queue is sent while its outcome is unknown.
	alterAttempts = 5
)

// queue is a section [queue TOPIC NAME].
type queue struct {
	*section
	topic string
	spec  protocol.SubscriptionSpec
	start string // as it was written

	declared *protocol.SubscriptionSpec // the section itself, if spec was completed with the defaults of what it omits
}

func (s *Set) readQueue(sec *section, found *problems) {
	q := &queue{section: sec, topic: sec.names[0], spec: protocol.SubscriptionSpec{Name: sec.names[1]}}
	found.add(sec.at, plain(protocol.ValidClientTopic(q.topic)))
	keys := append(settingNames(protocol.QueueSettings), keyMatch, keyDeadLetters, keyStart, keyKind)
	sec.readEntries(keys, found, func(e entry) (err error) {
		switch e.key {
		case keyMatch:
			return q.readFilter(e.value)
		case keyDeadLetters:
			if q.spec.DeadLetter = e.value; e.value == none {
				q.spec.DeadLetter = protocol.NoDeadLetter
				return nil
			}
			return plain(protocol.ValidClientTopic(e.value))
		case keyStart:
			q.start = e.value
			q.spec.From, err = protocol.ParsePosition(e.value, time.Now())
			return plain(err)
		case keyKind:
			return q.readKind(parse.Word(e.value))
		}
		return s.readSetting((*[]protocol.Setting)(&q.spec.Settings), protocol.QueueSettings, e)
	})
	found.add(sec.at, plain(protocol.ValidGroup(q.spec.Name)))
	s.queues = append(s.queues, q)
}

func (q *queue) readFilter(text string) error {
	if parse.Word(text) == none {
		q.spec.Match = protocol.NoFilter
		return nil
	}
	if _, err := match.Parse(text); err != nil {
		return plain(err)
	}
	q.spec.Match = text
	return plain(settingrules.CheckFilter(q.spec.Name))
}

func (q *queue) readKind(word string) error {
	switch word {
	case subscriberKind:
		q.spec.Kind = protocol.KindSubscriber
	case "group":
	default:
		return unknown(keyKind, word, []string{"group", subscriberKind})
	}
	return nil
}

func (p *plan) planQueue(ctx context.Context, q *queue) error {
	state, err := p.topicOf(ctx, q.section)
	if err != nil {
		return err
	}
	var have protocol.SubscriptionInfo
	exists := false
	if state.info != nil {
		have, err = p.client.DescribeSubscription(ctx, q.topic, q.spec.Name)
		if exists = err == nil; !exists && !errors.Is(err, protocol.UnknownSubscription) {
			return err
		}
	}
	p.conflict(q.section, keyMatch, settingrules.CheckNewFilter(have.Spec.Match, q.spec.Match))
	if exists && settingrules.HasRevision(q.spec.Settings) {
		completed := *q
		completed.declared = &q.spec
		if completed.spec, err = manage.CompleteQueue(ctx, p.client, q.topic, &have.Spec, &q.spec); err != nil {
			return err
		}
		q = &completed
	}
	ttl, _ := state.after.Get(protocol.SettingTTL)
	after := settingrules.ApplyToQueue(have.Spec.Settings, q.spec.Settings)
	p.conflict(q.section, "", cmp.Or(q.spec.Check(), settingrules.CheckQueue(q.spec.Name, after, catalog.Millis(ttl))))
	if !exists {
		p.addStep(q.section, create, q.newChanges(), func(ctx context.Context) error {
			if err := p.requireSame(ctx, state); err != nil {
				return err
			}
			_, err := p.client.CreateSubscription(ctx, q.topic, q.spec, true)
			return err
		})
		return nil
	}

	p.checkRevision(q.section, settingrules.CompareQueueRevision(q.spec.Settings, have.Spec.Settings))
	p.noteQueue(q, &have)
	for _, warning := range manage.PreviewQueueChange(ctx, p.client, q.topic, &have, &q.spec) {
		p.note(q.section, "%s", warning)
	}
	p.addStep(q.section, update, q.changes(&have.Spec), func(ctx context.Context) error { return p.alterQueue(ctx, q, state, &have) })
	return nil
}

// newChanges returns the rows of a plan that creates the queue.
func (q *queue) newChanges() []change {
	changes := newSettings(q.spec.Settings)
	if q.has(keyMatch) {
		changes = append(changes, change{setting: keyMatch, after: filterText(q.spec.Match)})
	}
	if q.has(keyDeadLetters) {
		changes = append(changes, change{setting: keyDeadLetters, after: deadLettersText(q.topic, &q.spec)})
	}
	if q.has(keyStart) {
		changes = append(changes, change{setting: keyStart, after: q.start})
	}
	return changes
}

// changes compares the section with an existing queue.
func (q *queue) changes(have *protocol.SubscriptionSpec) (changes []change) {
	for _, s := range q.spec.Settings {
		old := have.Settings.Get(s.ID)
		if c, differs := changeOf(s, old); differs {
			c.needsYes = weakensQueue(s, old)
			changes = append(changes, c)
		}
	}
	if q.spec.Match != "" && !settingrules.NamesFilter(have, q.spec.Match) {
		changes = append(changes, change{keyMatch, filterText(have.Match), filterText(q.spec.Match), true})
	}
	if was, is := deadLettersText(q.topic, have), deadLettersText(q.topic, &q.spec); q.spec.DeadLetter != "" && was != is {
		changes = append(changes, change{keyDeadLetters, was, is, is == none})
	}
	return changes
}

// weakensQueue reports whether a changed setting lets a queue lose jobs that its old value has kept.
func weakensQueue(s protocol.Setting, old uint64) bool {
	switch s.ID {
	case protocol.SettingLatest:
		return s.Value > old
	case protocol.SettingRetain, protocol.SettingLeaseCommitted, protocol.SettingDeadExpired, protocol.SettingRevision:
		return s.Value < old
	case protocol.SettingDisconnectTimeout:
		return s.Value != 0 && (old == 0 || s.Value < old)
	}
	return false
}

// noteQueue notes what applying the section leaves as it is.
func (p *plan) noteQueue(q *queue, have *protocol.SubscriptionInfo) {
	p.noteKeptSettings(q.section, have.Spec.Settings, q.spec.Settings)
	if have.Spec.Match != "" && q.spec.Match == "" {
		p.noteKept(q.section, keyMatch, have.Spec.Match)
	}
	if hasOwnDeadLetters(q.topic, &have.Spec) && q.spec.DeadLetter == "" {
		p.noteKept(q.section, keyDeadLetters, deadLettersText(q.topic, &have.Spec))
	}
	if q.has(keyStart) {
		p.note(q.section, "start has no effect, because the queue exists")
	}
	if q.has(keyKind) && q.spec.Kind != have.Spec.Kind {
		p.note(q.section, "kind has no effect, because the queue exists")
	}
}

// alterQueue changes the queue that the plan has seen.
func (p *plan) alterQueue(ctx context.Context, q *queue, state *topicState, seen *protocol.SubscriptionInfo) error {
	ctx, err := binding.Observe(ctx, p.client, protocol.OpSubscriptionCreate, q.topic, q.spec.Name)
	if err != nil {
		return err
	}
	if err := p.requireSame(ctx, state); err != nil {
		return err
	}
	now, err := p.client.DescribeSubscription(ctx, q.topic, q.spec.Name)
	if err != nil {
		return err
	}
	if now.Generation != seen.Generation {
		return fmt.Errorf("queue %s was deleted and created again after the plan was made", q.spec.Name)
	}
	// The request carries the whole definition, so repeat what does not change.
	spec, alter := q.spec, p.client.AlterSubscription
	spec.DeadLetter = cmp.Or(spec.DeadLetter, now.Spec.DeadLetter)
	if q.declared != nil {
		spec, alter = *q.declared, p.client.DeclareSubscription
	}
	spec.Kind, spec.From = now.Spec.Kind, now.Spec.From
	for range alterAttempts {
		if _, err = alter(ctx, q.topic, spec); !errors.Is(err, protocol.UnknownOutcome) {
			break
		}
	}
	return err
}

func filterText(filter string) string {
	if filter == "" || filter == protocol.NoFilter {
		return none
	}
	return filter
}

func deadLettersText(topic string, spec *protocol.SubscriptionSpec) string {
	return cmp.Or(jobs.LetterTopicOf(topic, spec), none)
}

// hasOwnDeadLetters reports whether a queue does not use the default dead-letter topic.
func hasOwnDeadLetters(topic string, spec *protocol.SubscriptionSpec) bool {
	return jobs.LetterTopicOf(topic, spec) != topic+protocol.DeadLetterSuffix
}
