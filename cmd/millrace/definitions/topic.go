package definitions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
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
	found.add(sec.at, plain(checkTopicName(t.name)))
	sec.readEntries(settingNames(protocol.Settings), found, func(e entry) error {
		return s.readSetting(&t.settings, protocol.Settings, e)
	})
	s.topics = append(s.topics, t)
}

// checkTopicName refuses the names that a client cannot give a topic.
func checkTopicName(name string) error {
	return cmp.Or(protocol.ValidClientTopic(name), kafkawire.RefuseConfigTopic(name))
}

func (p *plan) planTopic(ctx context.Context, t *topic) error {
	state, err := p.topic(ctx, t.name)
	if err != nil {
		return err
	}
	if state.info == nil {
		return p.planNewTopic(ctx, t, state)
	}
	if settingrules.HasRevision(t.settings) {
		if t, err = p.completed(ctx, t, state.info); err != nil {
			return err
		}
	}
	have := state.info.Settings
	differing := t.differing(have)
	state.after = meta.Merge(have, differing)
	p.checkTopicChange(t, state, differing)

	defaults, err := p.client.TopicDefaults(ctx, t.name)
	if err != nil {
		return err
	}
	isBrokersDefault := func(s protocol.Setting) bool { return slices.Contains(defaults, s) }
	cleanup := protocol.Cleanup(state.setting(protocol.SettingCleanup))
	isNoDrift := func(s protocol.Setting) bool { return isBrokersDefault(s) || !settingrules.Applies(cleanup, s.ID) }
	p.noteKeptSettings(t.section, slices.DeleteFunc(slices.Clone(have), isNoDrift), t.settings)
	p.noteStartOfDeletion(t, state)
	removal := manage.PreviewSettingsChange(ctx, p.client, state.info, differing)
	for _, warning := range removal.Warnings() {
		p.note(t.section, "%s", warning)
	}

	var first, last protocol.TopicSettings
	for _, s := range differing {
		if waitsForDependents(have, s) {
			last = append(last, s)
		} else {
			first = append(first, s)
		}
	}
	p.addStep(p.alterTopic(t, state, first, state.alteration))
	if len(last) > 0 {
		p.deferred = append(p.deferred, p.alterTopic(t, state, last, state.deferredAlteration))
	}
	return p.noteUndeclared(ctx, t, state)
}

// noteStartOfDeletion names the limits that a compacted topic has stored without effect, when they begin to apply.
func (p *plan) noteStartOfDeletion(t *topic, state *topicState) {
	before, _ := state.info.Settings.Get(protocol.SettingCleanup)
	gained := protocol.Cleanup(state.setting(protocol.SettingCleanup) &^ before)
	if gained&protocol.CleanupDelete == 0 {
		return
	}
	text := func(id protocol.SettingID) string { return settingText(id, state.setting(id)) }
	p.note(t.section, "deletion begins, with retention = %s and retention_bytes = %s",
		text(protocol.SettingRetention), text(protocol.SettingRetentionBytes))
}

func (p *plan) planNewTopic(ctx context.Context, t *topic, state *topicState) error {
	if p.defaults == nil {
		var reply settingrules.TopicLabelReply
		err := raw.Of(p.client).Ask(ctx, protocol.OpTopicLabels, "", nil, &reply)
		// The built-in defaults stand in for a caller who may not see the broker's.
		if err != nil && !errors.Is(err, protocol.Denied) {
			return err
		}
		p.defaults = append(protocol.TopicSettings{}, reply.Defaults...)
	}
	settings := protocol.TopicSettings(t.settings)
	state.after = meta.Merge(p.defaults, settings)
	_, err := catalog.SettingsOf(settings, p.defaults)
	p.conflict(t.section, "", cmp.Or(err, settingrules.CheckLags(settings), settingrules.CheckLimits(nil, settings)))

	creation := requestOf(protocol.OpTopicCreate, 0, t.name, &settings)
	creation.adds = rpc.Growth{Topics: 1, Partitions: uint32(state.setting(protocol.SettingPartitions))}
	p.addStep(step{section: t.section, action: create, changes: newSettings(settings),
		needs: []request{creation},
		run: func(ctx context.Context) error {
			_, err := p.client.CreateTopic(ctx, t.name, settings, true)
			return err
		}})
	return nil
}

// checkTopicChange records what is wrong with the settings that a topic would have. The queues and the schema that the
// file declares are checked with their own sections.
func (p *plan) checkTopicChange(t *topic, state *topicState, differing protocol.TopicSettings) {
	have := state.info.Settings
	p.checkRevision(t.section, settingrules.CompareTopicRevision(t.settings, have))
	blamed := ""
	if n, isChanged := differing.Get(protocol.SettingPartitions); isChanged && n < uint64(len(state.info.Partitions)) {
		blamed = "partitions"
	}
	// differing lacks a limit that the topic has already, so the limits of the whole section are checked too.
	refusal := cmp.Or(manage.CheckSettingsChange(t.name, have, differing), settingrules.CheckLimits(have, t.settings))
	p.conflict(t.section, blamed, refusal)
	if ttl, isChanged := differing.Get(protocol.SettingTTL); isChanged {
		for _, q := range state.queues {
			if !p.set.declares(kindQueue, t.name, q.Name) {
				p.conflict(t.section, "ttl", settingrules.CheckTTL(q.Name, q.Settings, catalog.Millis(ttl)))
			}
		}
	}
	if !p.set.declares(kindSchema, t.name) {
		p.conflict(t.section, "durability", state.checkSchemaMode(state.schema.Mode))
	}
}

// waitsForDependents reports whether a topic's queues or schema can forbid a change until they have changed themselves.
// The opposite changes can only allow them more. The longer ttl or higher durability that stays meanwhile forbids no
// other setting of the topic.
func waitsForDependents(have protocol.TopicSettings, s protocol.Setting) bool {
	switch s.ID {
	case protocol.SettingTTL:
		return settingrules.StricterAfter(have, protocol.TopicSettings{s}).TTL
	case protocol.SettingDurability:
		return protocol.Level(s.Value) == protocol.LevelNone
	}
	return false
}

// alterTopic returns the step that changes some of a topic's settings.
func (p *plan) alterTopic(t *topic, state *topicState, list protocol.TopicSettings,
	describe func(protocol.TopicSettings) request) step {
	have := state.info.Settings
	cleanup := protocol.Cleanup(state.setting(protocol.SettingCleanup))
	var changes []change
	for _, s := range list {
		old, _ := settingrules.TopicDiffers(have, s)
		c, _ := changeOf(s, old)
		c.needsYes = settingrules.Risky(s, old, cleanup)
		changes = append(changes, c)
	}
	// Every request has the revision, so that none can undo a newer deployment.
	if revision, isNamed := protocol.TopicSettings(t.settings).Get(protocol.SettingTopicRevision); isNamed {
		list = meta.Merge(list, protocol.TopicSettings{{ID: protocol.SettingTopicRevision, Value: revision}})
	}
	return step{section: t.section, action: update, changes: changes,
		needs: []request{describe(list)},
		run: func(ctx context.Context) error {
			ctx, err := binding.ObserveArgs(ctx, raw.Of(p.client), protocol.OpTopicAlter, t.name, list.AppendTo(nil))
			if err != nil {
				return err
			}
			if err := p.requireSame(ctx, state); err != nil {
				return err
			}
			_, err = p.client.AlterTopic(ctx, t.name, list)
			return err
		}}
}

// alteration describes the request that changes some of the topic's settings.
func (t *topicState) alteration(list protocol.TopicSettings) request {
	partitions, grows := list.Get(protocol.SettingPartitions)
	r := requestOf(protocol.OpTopicAlter, 0, t.info.Name, &list)
	if grows {
		added := uint32(partitions) - uint32(len(t.info.Partitions))
		r.adds = rpc.Growth{Partitions: added, Queues: added * uint32(len(t.queues))}
	}
	return r
}

// deferredAlteration describes the topic's second request. The broker judges it before the first has been made, so it
// has the settings of both, except those that move keys.
func (t *topicState) deferredAlteration(list protocol.TopicSettings) request {
	whole := slices.DeleteFunc(meta.Merge(t.after, list), func(s protocol.Setting) bool {
		return s.ID == protocol.SettingPartitions || s.ID == protocol.SettingKeyHash
	})
	whole = settingrules.KnownTopicSettings(whole)
	return requestOf(protocol.OpTopicAlter, 0, t.info.Name, &whole)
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

// differing returns the settings of the section that a topic does not have.
func (t *topic) differing(have protocol.TopicSettings) (list protocol.TopicSettings) {
	for _, s := range t.settings {
		old, applies := settingrules.TopicDiffers(have, s)
		if _, differs := changeOf(s, old); applies && differs {
			list = append(list, s)
		}
	}
	return list
}

// noteUndeclared notes the queues, schedules and schema of a topic that have no section.
func (p *plan) noteUndeclared(ctx context.Context, t *topic, state *topicState) error {
	for _, q := range state.queues {
		if q.Name != settingrules.DeadLetterQueue && !p.set.declares(kindQueue, t.name, q.Name) {
			p.noteExtra(fmt.Sprintf("%s: queue %s", t.section, quoteWord(q.Name)))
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
	if state.schema.Version != 0 && !p.set.declares(kindSchema, t.name) {
		p.noteExtra(fmt.Sprintf("%s: its schema", t.section))
	}
	return nil
}
