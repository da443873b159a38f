package definitions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// topic is a section [topic NAME].
type topic struct {
	*section
	name     string
	settings []protocol.Setting
}

func (s *Set) readTopic(sec *section, found *problems) {
	t := &topic{section: sec, name: sec.names[0]}
	found.add(sec.at, plain(protocol.ValidClientTopic(t.name)))
	sec.readEntries(settingNames(protocol.Settings), found, func(e entry) error {
		return s.readSetting(&t.settings, protocol.Settings, e)
	})
	s.topics = append(s.topics, t)
}

func (p *plan) planTopic(ctx context.Context, t *topic) error {
	state, err := p.topic(ctx, t.name)
	if err != nil {
		return err
	}
	if state.info != nil && settingrules.HasRevision(t.settings) {
		if t, err = p.completed(ctx, t, state.info); err != nil {
			return err
		}
	}
	state.after = slices.Concat(t.settings, state.after) // Get finds the first
	if state.info == nil {
		p.conflict(t.section, "", manage.CheckSettingsChange(t.name, nil, t.settings))
		p.addStep(t.section, create, newSettings(t.settings), func(ctx context.Context) error {
			_, err := p.client.CreateTopic(ctx, t.name, t.settings, true)
			return err
		})
		return nil
	}

	have := state.info.Settings
	request, changes := t.changes(have)
	p.checkRevision(t.section, settingrules.CompareTopicRevision(t.settings, have))
	blamed := ""
	if n, isChanged := request.Get(protocol.SettingPartitions); isChanged && n < uint64(len(state.info.Partitions)) {
		blamed = "partitions"
	}
	// The request lacks a limit that the topic has already, so the limits of the whole section are checked too.
	refusal := cmp.Or(manage.CheckSettingsChange(t.name, have, request), settingrules.CheckLimits(have, t.settings))
	if refusal == nil {
		refusal = manage.CheckMovingKeys(ctx, p.client, t.name, request)
	}
	p.conflict(t.section, blamed, refusal)
	defaults, err := p.client.TopicDefaults(ctx, t.name)
	if err != nil {
		return err
	}
	isBrokersDefault := func(s protocol.Setting) bool { return slices.Contains(defaults, s) }
	p.noteKeptSettings(t.section, slices.DeleteFunc(slices.Clone(have), isBrokersDefault), t.settings)
	removal := manage.PreviewSettingsChange(ctx, p.client, state.info, request)
	for _, warning := range removal.Warnings() {
		p.note(t.section, "%s", warning)
	}
	p.addStep(t.section, update, changes, func(ctx context.Context) error {
		ctx, err := binding.Observe(ctx, p.client, protocol.OpTopicAlter, t.name, "")
		if err != nil {
			return err
		}
		if err := p.requireSame(ctx, state); err != nil {
			return err
		}
		_, err = p.client.AlterTopic(ctx, t.name, request)
		return err
	})
	return p.noteUndeclared(ctx, t)
}

// completed returns a section with a revision as the change that also resets what it omits.
func (p *plan) completed(ctx context.Context, t *topic, info *protocol.TopicInfo) (*topic, error) {
	defaults, err := p.client.TopicDefaults(ctx, t.name)
	if err != nil {
		return nil, err
	}
	whole := *t
	whole.settings = slices.Clone(t.settings) // with a lower number of partitions, which is a conflict
	for _, s := range settingrules.CompleteTopic(info.Settings, t.settings, defaults) {
		if _, named := protocol.TopicSettings(t.settings).Get(s.ID); !named {
			whole.settings = append(whole.settings, s)
		}
	}
	return &whole, nil
}

// changes compares the section with a topic's settings. The request has those that differ, and the revision.
func (t *topic) changes(have protocol.TopicSettings) (request protocol.TopicSettings, changes []change) {
	removing := settingrules.Removing(have, t.settings)
	for _, s := range t.settings {
		old, applies := settingrules.TopicDiffers(have, s)
		c, differs := changeOf(s, old)
		if applies && differs {
			c.needsYes = slices.Contains(removing, c.setting) || weakensTopic(s, old)
			changes = append(changes, c)
		}
		if applies && differs || s.ID == protocol.SettingTopicRevision {
			request = append(request, s)
		}
	}
	return request, changes
}

// weakensTopic reports whether a changed setting moves keys, or protects messages less than its old value.
func weakensTopic(s protocol.Setting, old uint64) bool {
	switch s.ID {
	case protocol.SettingPartitions, protocol.SettingCleanup, protocol.SettingKeyHash:
		return true
	case protocol.SettingDurability, protocol.SettingReplicas, protocol.SettingTopicRevision:
		return s.Value < old
	case protocol.SettingReplicaAck:
		return s.Value > old // from quorum to leader
	}
	return false
}

// noteUndeclared notes the queues, schedules and schema of a topic that have no section.
func (p *plan) noteUndeclared(ctx context.Context, t *topic) error {
	for q, err := range p.client.Subscriptions(ctx, t.name) {
		if err != nil {
			return err
		}
		if q.Spec.Name != settingrules.DeadLetterQueue && !p.set.declares(kindQueue, t.name, q.Spec.Name) {
			p.noteExtra(fmt.Sprintf("%s: queue %s", t.section, quoteWord(q.Spec.Name)))
		}
	}
	for s, err := range p.client.Crons(ctx, t.name) {
		if err != nil {
			return err
		}
		if !p.set.declares(kindSchedule, t.name, s.Name) {
			p.noteExtra(fmt.Sprintf("%s: schedule %s", t.section, s.Name))
		}
	}
	if p.set.declares(kindSchema, t.name) {
		return nil
	}
	switch _, err := p.client.DescribeSchema(ctx, t.name, 0); {
	case err == nil:
		p.noteExtra(fmt.Sprintf("%s: its schema", t.section))
	case !errors.Is(err, protocol.UnknownSchema) && !errors.Is(err, protocol.Unsupported):
		return err
	}
	return nil
}
