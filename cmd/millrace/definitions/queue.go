package definitions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/settings"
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
	pause pause

	declared *protocol.SubscriptionSpec // the section itself, if spec was completed with the defaults of what it omits
}

func (s *Set) readQueue(sec *section, found *problems) {
	q := &queue{section: sec, topic: sec.names[0], spec: protocol.SubscriptionSpec{Name: sec.names[1]}}
	found.add(sec.at, plain(checkTopicName(q.topic)))
	keys := append(settingNames(protocol.QueueSettings), keyMatch, keyDeadLetters, keyStart, keyKind, keyPaused)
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
			q.spec.From = settingrules.NamedStart(q.spec.From)
			return plain(err)
		case keyPaused:
			q.pause, err = readPause(e.value)
			return err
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
	if state.info == nil {
		return p.planNewQueue(ctx, q, state)
	}
	have, err := p.client.DescribeSubscription(ctx, q.topic, q.spec.Name)
	if errors.Is(err, protocol.UnknownSubscription) {
		return p.planNewQueue(ctx, q, state)
	}
	if err != nil {
		return err
	}
	isComplete := settingrules.HasRevision(q.spec.Settings)
	_, refusal := q.rules(state).ChangedQueue(&have.Spec, &q.spec, isComplete)
	p.checkQueue(q, have.Spec.Match, refusal)
	if isComplete {
		completed := *q
		completed.declared = &q.spec
		if completed.spec, err = manage.CompleteQueue(ctx, p.client, q.topic, &have.Spec, &q.spec); err != nil {
			return err
		}
		q = &completed
	}
	p.checkRevision(q.section, settingrules.CompareQueueRevision(q.spec.Settings, have.Spec.Settings))
	p.noteQueue(q, &have)
	for _, warning := range manage.PreviewQueueChange(ctx, p.client, q.topic, &have, &q.spec) {
		p.note(q.section, "%s", warning)
	}
	sent := q.alteration(&have.Spec)
	p.addQueueStep(q, state, have.Spec.Settings.Paused(), step{section: q.section, action: update,
		changes: q.changes(&have.Spec),
		needs:   []request{q.request(protocol.SubscriptionAlter, sent.DeadLetter)},
		run:     func(ctx context.Context) error { return p.alterQueue(ctx, q, state, &have) }})
	return nil
}

func (p *plan) planNewQueue(ctx context.Context, q *queue, state *topicState) error {
	_, refusal := q.rules(state).NewQueue(&q.spec)
	state.queueCount++
	p.checkQueue(q, "", cmp.Or(refusal, settingrules.CheckQueueCount(q.topic, state.queueCount)))
	creation := q.request(protocol.SubscriptionIfMissing, q.spec.DeadLetter)
	if q.spec.Name != settingrules.DeadLetterQueue { // the memory budget never refuses that one
		creation.adds.Queues = uint32(state.setting(protocol.SettingPartitions))
	}
	showing := requestOf(protocol.OpSubscriptionShow, 0, q.topic, &protocol.SubscriptionName{Name: q.spec.Name})
	p.addQueueStep(q, state, false, step{section: q.section, action: create, changes: q.newChanges(),
		needs: []request{creation, showing},
		run: p.inSameTopic(state, func(ctx context.Context) error {
			_, err := p.client.CreateSubscription(ctx, q.topic, q.spec, true)
			return err
		})})
	return p.checkStart(ctx, q, state)
}

// rules returns the broker's rules for the queues of the topic, as it is once the plan has run.
func (q *queue) rules(state *topicState) settingrules.QueueTopic {
	return settingrules.QueueTopic{Name: q.topic, TTL: catalog.Millis(state.setting(protocol.SettingTTL))}
}

// checkQueue records the refusal of a definition, at the line of the filter if that is its cause.
func (p *plan) checkQueue(q *queue, formerFilter string, refusal error) {
	blamed := ""
	if settingrules.CheckNewFilter(formerFilter, q.spec.Match) != nil {
		blamed = keyMatch
	}
	p.conflict(q.section, blamed, refusal)
}

// checkStart records a conflict if a new queue starts at an offset that one of the partitions lacks.
func (p *plan) checkStart(ctx context.Context, q *queue, state *topicState) error {
	from := q.spec.From
	if from.Kind != protocol.PositionOffset {
		return nil
	}
	var offsets []protocol.PartitionOffsets
	if state.info != nil {
		var err error
		if offsets, err = p.client.Offsets(ctx, q.topic, from); err != nil {
			return err
		}
	}
	isRefused := func(o protocol.PartitionOffsets) bool { return o.Status == protocol.OffsetOutOfRange }
	getsEmptyPartitions := state.setting(protocol.SettingPartitions) > uint64(len(offsets))
	if slices.ContainsFunc(offsets, isRefused) || getsEmptyPartitions && from.Value > 0 {
		p.conflict(q.section, keyStart, fmt.Errorf("not every partition has offset %d", from.Value))
	}
	return nil
}

// request describes a SUBSCRIPTION_CREATE with the parts of the definition that need rights.
func (q *queue) request(flags uint16, deadLetter string) request {
	spec := protocol.SubscriptionSpec{Name: q.spec.Name, DeadLetter: deadLetter}
	return requestOf(protocol.OpSubscriptionCreate, flags, q.topic, &spec)
}

func (p *plan) addQueueStep(q *queue, state *topicState, isPaused bool, define step) {
	op, set := protocol.OpSubscriptionResume, p.client.ResumeSubscription
	if q.pause.isOn {
		op, set = protocol.OpSubscriptionPause, p.client.PauseSubscription
	}
	needs := requestOf(op, 0, q.topic, &protocol.SubscriptionName{Name: q.spec.Name})
	run := func(ctx context.Context) error { return set(ctx, q.topic, q.spec.Name) }
	p.addPausable(define, q.pause, isPaused, needs, p.inSameTopic(state, run))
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
		c, differs := changeOf(s, old)
		_, isStored := protocol.TopicSettings(have.Settings).Get(s.ID)
		// For some settings, naming the default means more than omitting them.
		if !differs && !isStored && settings.Of(s.ID).AsNamed && q.has(c.setting) {
			c.before, differs = "", true
		}
		if differs {
			c.needsYes = settingrules.Risky(s, old, 0)
			changes = append(changes, c)
		}
	}
	if q.spec.Match != "" && !settingrules.NamesFilter(have, q.spec.Match) {
		changes = append(changes, change{setting: keyMatch, needsYes: true,
			before: filterText(have.Match), after: filterText(q.spec.Match)})
	}
	if was, is := deadLettersText(q.topic, have), deadLettersText(q.topic, &q.spec); q.spec.DeadLetter != "" && was != is {
		changes = append(changes, change{setting: keyDeadLetters, before: was, after: is, needsYes: is == none})
	}
	return changes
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
	ctx, err := binding.Observe(ctx, raw.Of(p.client), protocol.OpSubscriptionCreate, q.topic, q.spec.Name)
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
	spec, alter := q.alteration(&now.Spec), p.client.AlterSubscription
	if q.declared != nil {
		alter = p.client.DeclareSubscription
	}
	for range alterAttempts {
		if _, err = alter(ctx, q.topic, spec); !errors.Is(err, protocol.UnknownOutcome) {
			break
		}
	}
	return err
}

// alteration returns the request for an existing queue. It carries the whole definition, so it repeats what does not
// change.
func (q *queue) alteration(have *protocol.SubscriptionSpec) protocol.SubscriptionSpec {
	spec := q.spec
	spec.DeadLetter = cmp.Or(spec.DeadLetter, have.DeadLetter)
	if q.declared != nil {
		spec = *q.declared
	}
	spec.Kind, spec.From = have.Kind, have.From
	return spec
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
	return spec.DeadLetter != "" && spec.DeadLetter != settingrules.DefaultDeadLetter(topic)
}
