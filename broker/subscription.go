package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// maxSubscriptions bounds the subscriptions of a topic.
const maxSubscriptions = 1000

// subscription is a name under which a topic's messages are settled one by one. Each partition has a queue for it.
type subscription struct {
	// immutable
	generation uint32 // never reused in the topic
	name       string
	created    uint64 // ns since 1970

	// guarded by the table's mu
	spec protocol.SubscriptionSpec

	used   atomic.Int64 // when a consumer came or left, by Broker.Steady
	paused atomic.Bool  // a copy of spec.Settings.Paused(), for metrics
}

// subscriptions is a topic's table of subscriptions. A standalone broker builds it from the SUBSCRIPTION records in
// the logs, and a cluster's node from the metadata.
type subscriptions struct {
	mu     sync.Mutex // held over appends to all partitions: creation and removal exclude each other
	byName map[string]*subscription
	byGen  sync.Map // generation → *subscription; published under mu

	count atomic.Int32 // of byName
}

// subscriptionOf returns the subscription of a generation, nil when it was removed.
func (t *Topic) subscriptionOf(generation uint32) *subscription {
	if s, ok := t.subs.byGen.Load(generation); ok {
		return s.(*subscription)
	}
	return nil
}

// add publishes s; mu is held.
func (l *subscriptions) add(s *subscription) {
	if l.byName == nil {
		l.byName = make(map[string]*subscription)
	}
	l.byName[s.name] = s
	l.byGen.Store(s.generation, s)
	l.count.Store(int32(len(l.byName)))
}

// remove forgets s; mu is held.
func (l *subscriptions) remove(s *subscription) {
	delete(l.byName, s.name)
	l.byGen.Delete(s.generation)
	l.count.Store(int32(len(l.byName)))
}

// subscribe returns the subscription that spec names, and creates it when it may.
func (t *Topic) subscribe(ctx context.Context, spec *protocol.SubscriptionSpec, create bool) (s *subscription, created bool, err error) {
	if m := t.broker.member; m != nil {
		return m.subscribe(ctx, t, spec, create)
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	if s = t.subs.byName[spec.Name]; s != nil {
		return s, false, t.differs(s, spec)
	}
	if !create {
		return nil, false, partition.NoSubscription(t.name, spec.Name)
	}
	s, err = t.createSubscription(ctx, spec)
	return s, err == nil, err
}

// differs returns an error if spec names a setting that differs from the existing subscription's. mu is held.
func (t *Topic) differs(s *subscription, spec *protocol.SubscriptionSpec) error {
	refuse := func(what string, has, asked any) error {
		return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("subscription %s of topic %s exists with %s = %v, not the requested %v",
			spec.Name, t.name, what, has, asked), Hint: fmt.Sprintf("omit the setting, or change it with: millrace subs set %s %s NAME=VALUE", t.name, spec.Name)}
	}
	if spec.Kind != s.spec.Kind {
		return refuse("kind", s.spec.Kind, spec.Kind)
	}
	if spec.DeadLetter != "" && spec.DeadLetter != s.spec.DeadLetter {
		return refuse("dead letters", s.spec.DeadLetter, spec.DeadLetter)
	}
	for _, set := range spec.Settings.WithPaused(false) {
		if has := s.spec.Settings.Get(set.ID); has != set.Value {
			row := set.ID.Spec()
			return refuse(strings.TrimSuffix(row.Name+" in "+row.Unit, " in count"), has, set.Value)
		}
	}
	return nil
}

// complete validates spec and fills in the defaults.
//
// Errors: protocol.BadRequest, BadName.
func (t *Topic) complete(spec *protocol.SubscriptionSpec) (protocol.SubscriptionSpec, error) {
	full := *spec
	if err := full.Check(); err != nil {
		return full, err
	}
	full.Settings = spec.Settings.WithPaused(false)
	for i := range protocol.QueueSettings {
		id := protocol.QueueSettings[i].ID
		if _, named := protocol.TopicSettings(spec.Settings).Get(id); !named {
			full.Settings = append(full.Settings, protocol.Setting{ID: id, Value: spec.Settings.Get(id)})
		}
	}
	slices.SortFunc(full.Settings, func(a, b protocol.Setting) int { return cmp.Compare(a.ID, b.ID) })
	if full.DeadLetter == "" {
		full.DeadLetter = t.name + protocol.DeadLetterSuffix
		if strings.HasSuffix(t.name, protocol.DeadLetterSuffix) {
			full.DeadLetter = protocol.NoDeadLetter
		}
	}
	switch {
	case full.DeadLetter == t.name:
		return full, &protocol.Error{Code: protocol.BadRequest, Detail: "the dead letters of topic " + t.name + " cannot go to the same topic", Setting: "dead_letter"}
	case full.DeadLetter != protocol.NoDeadLetter:
		if err := protocol.ValidClientTopic(full.DeadLetter); err != nil {
			return full, fmt.Errorf("dead letters: %w", err)
		}
	}
	return full, nil
}

// createSubscription writes a new subscription into every partition; mu is held. Partitions that
// are not served get it when they are.
func (t *Topic) createSubscription(ctx context.Context, spec *protocol.SubscriptionSpec) (*subscription, error) {
	full, err := t.complete(spec)
	if err != nil {
		return nil, err
	}
	if n := len(t.subs.byName); n >= maxSubscriptions {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "subscriptions of topic " + t.name, Actual: uint64(n) + 1, Limit: maxSubscriptions, Setting: "subscriptions"}
	}
	for _, p := range t.Partitions() { // until the new queue pins what it sees
		defer p.core.HoldCompaction()()
	}
	s := &subscription{name: full.Name, created: uint64(t.broker.Now()), spec: full}
	for _, p := range t.Partitions() {
		_, _, newest := p.core.Subscriptions()
		s.generation = max(s.generation, newest+1)
	}
	s.used.Store(t.broker.Steady())
	starts := make(map[*Partition]uint64)
	for _, p := range t.Partitions() { // all positions before any record
		if err := p.Unavailable(); err != nil {
			continue
		}
		if starts[p], err = p.Resolve(full.From); err != nil {
			return nil, err
		}
	}
	if len(starts) == 0 {
		return nil, t.Partitions()[0].Unavailable()
	}
	err = t.record(ctx, starts, protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: s.generation, At: s.created, Spec: full})
	if err != nil {
		undo := protocol.SubscriptionRecord{Action: protocol.SubscriptionRemoved, Generation: s.generation, At: s.created, Spec: full}
		_, undone := t.write(starts, undo) // a power cut may lose the undo, so the outcome is unknown
		return nil, errors.Join(err, undone)
	}
	t.subs.add(s)
	t.broker.log.Info("subscription created", "topic", t.name, "subscription", full.Name, "generation", s.generation)
	return s, nil
}

// record appends r, with each partition's start, to the partitions named and waits until it is
// durable in all of them.
func (t *Topic) record(ctx context.Context, starts map[*Partition]uint64, r protocol.SubscriptionRecord) error {
	indexes, err := t.write(starts, r)
	errs := []error{err}
	for p, index := range indexes {
		errs = append(errs, p.core.WaitDurable(ctx, index))
	}
	return errors.Join(errs...)
}

// write is record without the wait.
func (t *Topic) write(starts map[*Partition]uint64, r protocol.SubscriptionRecord) (map[*Partition]uint64, error) {
	var errs []error
	indexes := make(map[*Partition]uint64)
	for p, start := range starts {
		r.Start = start
		index, err := p.core.ApplySubscription(&r)
		errs = append(errs, err)
		if err == nil {
			indexes[p] = index
		}
	}
	return indexes, errors.Join(errs...)
}

// CreateSubscription creates a subscription, and its topic if policy allows. With protocol.SubscriptionIfMissing, an
// existing one with the same settings is not an error. With protocol.SubscriptionAlter, an existing one gets the
// settings in spec.
//
// Durability: durable when it returns nil. Bounds: maxSubscriptions per topic. Errors: protocol.Exists, BadRequest,
// BadName, Quota, OffsetOutOfRange; those of the log.
func (b *Broker) CreateSubscription(ctx context.Context, topic string, spec *protocol.SubscriptionSpec, flags uint16) (info protocol.SubscriptionInfo, err error) {
	if err := spec.Check(); err != nil {
		return info, err
	}
	t, err := b.Obtain(topic)
	if err != nil {
		return info, err
	}
	if b.member != nil {
		if err := b.member.putSubscription(ctx, t, spec, flags); err != nil {
			return info, err
		}
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	s := t.subs.byName[spec.Name]
	switch {
	case b.member != nil && s == nil:
		err = partition.NoSubscription(t.name, spec.Name) // already deleted again
	case b.member != nil:
	case s == nil:
		s, err = t.createSubscription(ctx, spec)
	case flags&protocol.SubscriptionAlter != 0:
		err = t.alterSubscription(ctx, s, spec)
	case flags&protocol.SubscriptionIfMissing != 0:
		err = t.differs(s, spec)
	default:
		err = t.subscriptionExists(spec.Name)
	}
	if err != nil {
		return info, err
	}
	return t.describe(s, protocol.MaxSubscriptionPartitions), nil
}

// subscriptionExists refuses to create a subscription twice.
func (t *Topic) subscriptionExists(name string) error {
	return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("subscription %s of topic %s", name, t.name),
		Hint: fmt.Sprintf("change it with: millrace subs set %s %s NAME=VALUE", t.name, name)}
}

// alteredSpec returns old with the settings that changes names.
func (t *Topic) alteredSpec(old protocol.SubscriptionSpec, changes *protocol.SubscriptionSpec) (protocol.SubscriptionSpec, error) {
	next := old
	next.Settings = slices.Clone(old.Settings)
	for i := range next.Settings {
		if value, named := protocol.TopicSettings(changes.Settings).Get(next.Settings[i].ID); named {
			next.Settings[i].Value = value
		}
	}
	if changes.DeadLetter != "" {
		next.DeadLetter = changes.DeadLetter
	}
	next, err := t.complete(&next)
	next.Settings = next.Settings.WithPaused(old.Settings.Paused())
	return next, err
}

// alterSubscription changes the settings that spec names; mu is held.
func (t *Topic) alterSubscription(ctx context.Context, s *subscription, spec *protocol.SubscriptionSpec) error {
	full, err := t.alteredSpec(s.spec, spec)
	if err != nil {
		return err
	}
	r := protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: s.generation, At: s.created, Spec: full}
	if err := t.record(ctx, t.served(), r); err != nil {
		return err
	}
	s.spec = full
	return nil
}

// served is the partitions that have a log.
func (t *Topic) served() map[*Partition]uint64 {
	list := make(map[*Partition]uint64)
	for _, p := range t.Partitions() {
		if err := p.Unavailable(); err == nil {
			list[p] = 0
		}
	}
	return list
}

// DeleteSubscription removes a subscription and its backlog, and ends its consumers. The name can be reused.
//
// Durability: durable when it returns nil. Errors: protocol.UnknownSubscription, those of the log.
func (b *Broker) DeleteSubscription(ctx context.Context, topic, name string) error {
	t, err := b.Topic(topic)
	if err != nil {
		return err
	}
	if b.member != nil {
		return b.member.deleteSubscription(ctx, t, name)
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	s := t.subs.byName[name]
	if s == nil {
		return partition.NoSubscription(t.name, name)
	}
	return t.dropSubscription(ctx, s)
}

// dropSubscription is DeleteSubscription under mu. Once a partition has removed it, it is gone: a
// start finishes what was interrupted.
func (t *Topic) dropSubscription(ctx context.Context, s *subscription) error {
	r := protocol.SubscriptionRecord{Action: protocol.SubscriptionRemoved, Generation: s.generation, At: s.created, Spec: s.spec}
	err := t.record(ctx, t.served(), r)
	for _, p := range t.Partitions() {
		if _, still := p.core.QueueInfo(s.generation, map[uint64]int{}); !still && p.core.Log() != nil {
			t.subs.remove(s)
			t.broker.log.Info("subscription removed", "topic", t.name, "subscription", s.spec.Name, "generation", s.generation)
			break
		}
	}
	return err
}

// dropIdle removes the subscriptions that have had no consumer for their disconnect timeout.
func (t *Topic) dropIdle(ctx context.Context) {
	if m := t.broker.member; m != nil {
		m.dropIdle(ctx, t)
		return
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	for _, s := range t.subs.byName {
		limit := int64(catalog.Millis(s.spec.Settings.Get(protocol.SettingDisconnectTimeout)))
		if limit == 0 || s.spec.Settings.Paused() || t.broker.Steady()-s.used.Load() < limit || t.describe(s, 0).Consumers > 0 {
			continue
		}
		if t.broker.agePaused() {
			return
		}
		if err := t.dropSubscription(ctx, s); err != nil {
			t.broker.log.Error("cannot remove an idle subscription", "topic", t.name, "subscription", s.spec.Name, "error", err)
		}
	}
}

// loadSubscriptions builds the table from the partitions' logs. It completes creations and removals that a crash
// interrupted, and rewrites damaged records.
func (t *Topic) loadSubscriptions(ctx context.Context) error {
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	found := make(map[uint32]protocol.SubscriptionRecord)
	has := make(map[*Partition]map[uint32]protocol.SubscriptionRecord)
	gone := make(map[uint32]bool)
	parts := t.served()
	for p := range parts {
		live, removed, _ := p.core.Subscriptions()
		has[p] = live
		maps.Copy(found, live)
		for _, g := range removed {
			gone[g] = true
		}
	}
	var errs []error
	for g, r := range found {
		if gone[g] {
			r.Action = protocol.SubscriptionRemoved
			errs = append(errs, t.record(ctx, parts, r))
			continue
		}
		s := &subscription{generation: g, name: r.Spec.Name, created: r.At, spec: r.Spec}
		s.used.Store(t.broker.Steady())
		missing := make(map[*Partition]uint64)
		for p := range parts {
			if _, ok := has[p][g]; !ok {
				start, err := p.core.StartFrom(r.Spec.From, r.At)
				errs = append(errs, err)
				missing[p] = start
			}
		}
		if len(missing) > 0 {
			errs = append(errs, t.record(ctx, missing, r))
		}
		errs = append(errs, t.completePause(ctx, s, has))
		t.subs.add(s)
	}
	return errors.Join(errs...)
}

// CompleteSubscriptions gives a partition that was read-only the subscriptions that it lacks.
func (t topicHooks) CompleteSubscriptions(p *partition.Partition) error {
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	for _, s := range t.subs.byName {
		if _, has := p.QueueInfo(s.generation, map[uint64]int{}); has {
			continue
		}
		start, err := p.StartFrom(s.spec.From, s.created)
		if err != nil {
			return err
		}
		index, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: s.generation, At: s.created, Start: start, Spec: s.spec})
		if err == nil {
			err = p.WaitDurable(context.Background(), index)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// extendSubscriptions gives new partitions the subscriptions of the topic, from their start; mu is
// held until the partitions are those of the topic.
func (t *Topic) extendSubscriptions(more []*Partition) error {
	for _, s := range t.subs.byName {
		starts := make(map[*Partition]uint64)
		for _, p := range more {
			starts[p] = 0
		}
		r := protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: s.generation, At: s.created, Spec: s.spec}
		if err := t.record(context.Background(), starts, r); err != nil {
			return err
		}
	}
	return nil
}
