package broker

import (
	"context"
	"maps"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The labels of subscriptions are stored with their topic: in its TOPIC file, or in a cluster's metadata.

// LabelSubscription removes labels of a subscription and then sets others. Labels are texts that the broker stores for
// its clients. They are deleted with the subscription.
//
// Durability: durable when it returns nil. Bounds: 128 labels and 32 KiB per subscription, and 256 KiB per topic.
// Errors: protocol.UnknownSubscription, BadRequest, TooLarge.
func (b *Broker) LabelSubscription(ctx context.Context, topic, name string, remove []string, set map[string]string) error {
	change := &settingrules.LabelChange{Name: name, Remove: remove, Set: set}
	if err := change.Check(); err != nil {
		return err
	}
	t, err := b.currentTopic(ctx, topic)
	if err != nil {
		return err
	}
	return b.catalog.labelSubscription(ctx, t, change)
}

// labelSubscription saves the changed labels in the TOPIC file, and then publishes them. Labels of deleted
// subscriptions are dropped on the way.
func (b standalone) labelSubscription(_ context.Context, t *Topic, c *settingrules.LabelChange) error {
	b.admin.Lock()
	defer b.admin.Unlock()
	if now, err := b.find(t.name); err != nil {
		return err
	} else if now != t {
		return code.AtTopic(t.name, code.ErrDeleted)
	}
	t.subs.mu.Lock()
	s, table := t.subs.byName[c.Name], t.liveLabels()
	t.subs.mu.Unlock()
	if s == nil {
		return partition.NoSubscription(t.name, c.Name)
	}
	table, err := table.With(s.labelKey(), c.Remove, c.Set)
	if err != nil {
		return err
	}
	file := t.saved(t.Settings(), t.made)
	file.Labels = table.Text()
	if err := file.Save(b.store.FS(), t.dir); err != nil {
		return err
	}
	t.labels.Store(&table)
	return nil
}

// labelSubscription commits a change of a queue's labels to the cluster's metadata.
func (m *clusterNode) labelSubscription(ctx context.Context, t *Topic, c *settingrules.LabelChange) error {
	s := m.subscription(t, c.Name)
	if s == nil {
		return partition.NoSubscription(t.name, c.Name)
	}
	return m.propose(ctx, t.name, meta.Command{LabelSubscription: &meta.LabelSubscription{Topic: t.id, Generation: s.generation, Remove: c.Remove, Set: c.Set}})
}

// SubscriptionLabels returns the labels of a subscription, and when it was created in ns since 1970.
//
// Errors: protocol.UnknownSubscription.
func (t *Topic) SubscriptionLabels(name string) (set map[string]string, created uint64, err error) {
	err = t.withSubscription(name, func() error { return nil }, func(s *subscription) error {
		set, created = maps.Clone(t.labelTable()[s.labelKey()]), s.created
		return nil
	})
	return set, created, err
}

// labelKey returns the key of the queue's labels in the topic's table. It is made from the generation and the creation
// time, so that a later queue of the same name does not inherit them.
func (s *subscription) labelKey() settingrules.LabelKey {
	return settingrules.LabelKeyOf(s.generation, s.created)
}

// labelTable returns the stored labels. On a standalone broker they may include those of deleted subscriptions.
func (t *Topic) labelTable() settingrules.LabelTable {
	if table := t.labels.Load(); table != nil {
		return *table
	}
	return nil
}

// liveLabels returns the labels of the topic and of the subscriptions that exist. subs.mu is held.
func (t *Topic) liveLabels() settingrules.LabelTable {
	live := make(map[settingrules.LabelKey]bool, len(t.subs.byName))
	for _, s := range t.subs.byName {
		live[s.labelKey()] = true
	}
	return t.labelTable().Only(func(key settingrules.LabelKey) bool { return live[key] || key == settingrules.TopicLabelKey })
}

// Define creates a topic with settings and labels, on behalf of the binding.Attempt of ctx. It obeys the label
// settingrules.CopyOf.
func (b *Broker) Define(ctx context.Context, topic string, m *settingrules.TopicDefinition) error {
	source, isCopy := m.Set[settingrules.CopyOf]
	if err := protocol.ValidTopic(source); isCopy && err != nil {
		return err
	}
	_, err := b.create(topic, m.Settings, m.Set, binding.From(ctx))
	mayExist := err == nil || code.Of(err).Code == protocol.Exists
	if !isCopy || !mayExist {
		return err
	}
	// An earlier request may have created the topic, and failed before this step.
	if failure := b.inheritDenyRules(ctx, topic); failure != nil {
		return rpc.UnknownOutcome(failure)
	}
	return err
}

// inheritDenyRules records the topic that the label settingrules.CopyOf names, if there is one, as an origin of the copy.
func (b *Broker) inheritDenyRules(ctx context.Context, copyName string) error {
	t, err := b.currentTopic(ctx, copyName)
	if err != nil {
		return err
	}
	source := t.labelTable()[settingrules.TopicLabelKey][settingrules.CopyOf]
	if protocol.ValidTopic(source) != nil {
		return nil
	}
	// A missing source is no error, which would tell any creator of topics whether it exists.
	origins := []string{source}
	if original, exists := b.topics.get(source); exists {
		origins = append(origins, original.originTopics()...)
	}
	_, err = b.catalog.addOrigins(t, origins)
	return err
}

// Redefine changes the settings and labels of a topic in one step. It obeys the binding.Scope of ctx.
func (b *Broker) Redefine(ctx context.Context, topic string, m *settingrules.TopicDefinition) error {
	_, err := b.alter(topic, m, binding.From(ctx))
	return err
}

// TopicLabels returns the default settings for new topics, and the labels of the topic unless its name is empty.
// The labels must not be modified.
func (b *Broker) TopicLabels(topic string) (*settingrules.TopicLabelReply, error) {
	defaults, err := catalog.SettingsOf(nil, b.topicDefaults())
	if err != nil || topic == "" {
		return &settingrules.TopicLabelReply{Defaults: defaults.List()}, err
	}
	t, err := b.Topic(topic)
	if err != nil {
		return nil, err
	}
	return &settingrules.TopicLabelReply{Defaults: defaults.List(), Labels: t.labelTable()[settingrules.TopicLabelKey]}, nil
}
