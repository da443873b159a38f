package replay

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// destination describes the topic that the messages are copied into. It creates a missing one with the settings and the
// deny rules of the source.
func (r *replay) destination(ctx context.Context) (protocol.TopicInfo, error) {
	into, err := r.cl.DescribeTopic(ctx, r.o.into)
	if err == nil {
		if unfinished, err := r.mayLackDenyRules(ctx, &into); !unfinished {
			return into, err
		}
	} else if !errors.Is(err, protocol.UnknownTopic) {
		return into, err
	}
	defaults, err := r.cl.TopicDefaults(ctx, r.o.topic)
	if err != nil {
		return into, err
	}
	definition := settingrules.TopicDefinition{
		Settings: settingsOfCopy(r.settings, defaults, r.o.deleted),
		Set:      settingrules.Labels{settingrules.CopyOf: r.o.topic},
	}
	err = raw.Of(r.cl).Ask(ctx, protocol.OpTopicDefine, r.o.into, &definition, nil)
	if err != nil && !errors.Is(err, protocol.Exists) { // another replay has created it
		return into, err
	}
	if into, err = r.cl.DescribeTopic(ctx, r.o.into); err == nil {
		r.c.Notice("created topic %s with %s", r.o.into, retentionOf(into.Settings))
	}
	return into, err
}

// retentionOf lists the settings by which a topic removes or expires messages, as NAME=VALUE.
func retentionOf(settings protocol.TopicSettings) string {
	cleanup, _ := settings.Get(protocol.SettingCleanup)
	var texts []string
	for _, id := range []protocol.SettingID{protocol.SettingCleanup, protocol.SettingRetention, protocol.SettingRetentionBytes, protocol.SettingTTL} {
		if value, _ := settings.Get(id); value != 0 && settingrules.Applies(protocol.Cleanup(cleanup), id) {
			texts = append(texts, id.Spec().Name+"="+verb.SettingText(id.Spec(), value))
		}
	}
	return strings.Join(texts, " ")
}

// mayLackDenyRules reports whether a replay has created the destination and copied nothing. The broker adds the deny
// rules in a second step, which may have failed, and which a repeat of the request completes.
func (r *replay) mayLackDenyRules(ctx context.Context, into *protocol.TopicInfo) (bool, error) {
	if slices.ContainsFunc(into.Partitions, func(p protocol.PartitionInfo) bool { return p.End > 0 }) {
		return false, nil
	}
	var reply settingrules.TopicLabelReply
	err := raw.Of(r.cl).Ask(ctx, protocol.OpTopicLabels, r.o.into, nil, &reply)
	return err == nil && reply.Labels[settingrules.CopyOf] == r.o.topic, err
}

// settingsOfCopy returns the settings of a source, apart from those that would refuse its copies. withArchive says that
// the copy also gets what the source has removed, which it must not remove in turn as soon as it arrives.
func settingsOfCopy(source, defaults protocol.TopicSettings, withArchive bool) (list protocol.TopicSettings) {
	values := make(map[protocol.SettingID]uint64)
	for _, s := range source {
		values[s.ID] = s.Value
	}
	values[protocol.SettingKeyHash] = uint64(settingrules.KeyHash(source))
	if withArchive {
		values[protocol.SettingRetentionBytes] = 0
		if compacts(source) {
			values[protocol.SettingCleanup] = uint64(protocol.CleanupDelete)
			values[protocol.SettingRetention] = 0
		}
	}
	// A copy has one more header than its original, so it may exceed a small limit.
	usualLimit, _ := defaults.Get(protocol.SettingMaxMessageBytes)
	values[protocol.SettingMaxMessageBytes] = max(values[protocol.SettingMaxMessageBytes], usualLimit)

	// The new topic has no queue yet, and no application has declared it.
	omitted := []protocol.SettingID{protocol.SettingDestination, protocol.SettingRequireMatch, protocol.SettingTopicRevision}
	cleanup := protocol.Cleanup(values[protocol.SettingCleanup])
	for _, spec := range protocol.Settings {
		value, isListed := values[spec.ID]
		if isListed && !slices.Contains(omitted, spec.ID) && settingrules.Applies(cleanup, spec.ID) {
			list = append(list, protocol.Setting{ID: spec.ID, Value: value})
		}
	}
	return list
}
