package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// The versions of a schema are stored with their topic: in its TOPIC file, or in a cluster's metadata.

// PutSchema adds a version to the topic's schema, unless the schema already has that document in that mode. It returns
// the version in either case.
func (b *Broker) PutSchema(ctx context.Context, topic string, m *schemawire.Put) (reply schemawire.PutReply, err error) {
	document, compiled, err := schemawire.Compile([]byte(m.Document))
	if err == nil && compiled.RefinesIDs() {
		err = b.RequireLevel(meta.LevelRefinedSchemaIDs)
	}
	if err != nil {
		return reply, err
	}
	t, err := b.currentTopic(ctx, topic)
	if err != nil {
		return reply, err
	}
	h := t.schemas()
	if reply.Changed = !h.Has(document, m.Warn); reply.Changed {
		if err := b.catalog.setSchema(ctx, t, &schemawire.Version{Warn: m.Warn, Created: uint64(b.Now()), Document: document}); err != nil {
			return reply, err
		}
		h = t.schemas()
	}
	number := uint32(0)
	// Find the version by its content, because another request may have added a later one.
	for _, v := range h {
		if v.Document == document && v.Warn == m.Warn {
			number = v.Number
		}
	}
	if reply.Changed {
		b.log.Info("schema set", "topic", topic, "version", number, "warn", m.Warn)
	}
	// The version is gone again. A refusal would claim that nothing has changed, so the outcome is reported as unknown.
	if number == 0 {
		return reply, rpc.UnknownOutcome(errors.New("the schema was set, and removed right afterwards"))
	}
	reply.Info, err = h.Info(topic, number)
	return reply, err
}

// DeleteSchema removes all versions of the topic's schema. A bound request is refused if the topic or the schema has
// changed since its BIND.
func (b *Broker) DeleteSchema(ctx context.Context, topic string) error {
	t, err := b.currentTopic(ctx, topic)
	if scope := binding.From(ctx); err == nil {
		err = cmp.Or(scope.CheckTopic(topic, t.id), scope.CheckVersion(topic, t.schemas().Fingerprint()))
	}
	if err == nil {
		err = b.catalog.setSchema(ctx, t, nil)
	}
	if err == nil {
		b.log.Info("schema removed", "topic", topic)
	}
	return err
}

// Schema returns the versions of a topic's schema, and how many messages have violated it. h is nil if the topic or its
// schema does not exist.
func (b *Broker) Schema(topic string) (h schemawire.History, violations uint64) {
	if t, ok := b.topics.get(topic); ok {
		if s := t.schema.Load(); s != nil {
			return s.History, s.Violations.Load()
		}
	}
	return nil, 0
}

// currentTopic is Topic after every change that was committed before the call.
func (b *Broker) currentTopic(ctx context.Context, name string) (*Topic, error) {
	if err := b.catalog.sync(ctx); err != nil {
		return nil, err
	}
	return b.Topic(name)
}

// setSchema adds the version v to a topic's schema, or removes the schema if v is nil. The change is saved in the TOPIC
// file before it is put in force. It refuses a topic that was deleted after the caller looked it up.
func (b standalone) setSchema(_ context.Context, t *Topic, v *schemawire.Version) error {
	b.admin.Lock()
	defer b.admin.Unlock()
	if now, err := b.find(t.name); err != nil {
		return err
	} else if now != t {
		return code.AtTopic(t.name, code.ErrDeleted)
	}
	h, err := t.schemas().Changed(t.name, v, t.Settings().MinDurability)
	if err != nil {
		return err
	}
	file := t.saved(t.Settings(), t.made)
	file.Schemas = h.Text()
	if err := file.Save(b.store.FS(), t.dir); err != nil {
		return code.AtTopic(t.name, err)
	}
	t.applySchemas(h)
	return nil
}

func (m *clusterNode) setSchema(ctx context.Context, t *Topic, v *schemawire.Version) error {
	return m.propose(ctx, t.name, meta.Command{SetSchema: &meta.SetSchema{Topic: t.id, Version: v}})
}

// schemas returns the versions of the topic's schema.
func (t *Topic) schemas() schemawire.History {
	if s := t.schema.Load(); s != nil {
		return s.History
	}
	return nil
}

// applySchemas makes h the topic's list of schema versions, of which the latest validates new messages. If h is
// unchanged, the compiled schema and its count of violations are kept. The broker's admin lock is held.
func (t *Topic) applySchemas(h schemawire.History) {
	if !slices.Equal(h, t.schemas()) {
		t.schema.Store(schema.New(h))
	}
}

func (t topicHooks) Schema() *schema.Schema { return t.schema.Load() }
