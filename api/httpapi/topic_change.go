package httpapi

import (
	"cmp"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

type alterTopicInput struct {
	topicPath
	Settings settings `json:"settings" required:"yes" doc:"Settings that are not named keep their values, unless the request is complete."`
	Complete *bool    `json:"complete" doc:"The default is true if the settings name a revision; the revision in force resets nothing. Other settings return to the broker's defaults, except where that would remove or move messages. This needs the right describe, and alter only if something changes."`
	Preview  bool     `query:"preview" json:"preview" doc:"Validate the settings and report the removal, without changing anything. This needs the right describe."`

	AllowReorder bool `json:"allow_reorder" doc:"Add partitions or change key_hash even if a group or queue could then get the messages of a key out of order. Otherwise that is refused, or left out with a warning if the request has a revision or the field complete."`
}

type removal struct {
	Messages        uint64   `json:"messages" doc:"That leave the topic's log."`
	Bytes           uint64   `json:"bytes"`
	Archived        bool     `json:"archived" doc:"Those messages move to the archive."`
	ArchiveMessages uint64   `json:"archive_messages" doc:"That are removed from the archive."`
	ArchiveBytes    uint64   `json:"archive_bytes"`
	AtMost          bool     `json:"at_most" doc:"The numbers are upper bounds, because messages may be held back or compacted already."`
	Compacts        bool     `json:"compacts" doc:"The topic will keep only the latest message of each key. What that removes is not counted."`
	ExpiredJobs     uint64   `json:"expired_jobs" doc:"At most this many unfinished jobs of all queues are older than the new ttl."`
	Uncounted       int      `json:"uncounted_partitions" doc:"Partitions that the numbers lack, such as those without a leader."`
	Warnings        []string `json:"warnings" doc:"The same in words."`

	Losses manage.Losses `json:"losses,omitzero" doc:"What queues and groups lose with the messages that leave the log."`
}

// alterTopic changes a topic's settings. A lower retention removes messages, so it describes the topic first and
// reports what the change removes.
func alterTopic(a admin, in *alterTopicInput) (topic, error) {
	declared, err := in.Settings.parse(protocol.Settings)
	complete := isComplete(in.Complete, declared)
	mayChangeNothing := complete && !in.Preview
	if !mayChangeNothing {
		if err := a.authorize(&topicAlterer); err != nil {
			return topic{}, err
		}
	}
	changes := declared
	if err == nil && complete {
		changes, err = manage.CompleteTopicChange(a.ctx, a.Client, in.Topic, declared)
	}
	if err != nil {
		return topic{}, err
	}
	if in.Preview {
		return previewTopicChange(a, in.Topic, changes, in.AllowReorder)
	}
	var removed *removal
	before, err := a.DescribeTopic(a.ctx, in.Topic)
	described := err == nil // otherwise the change reports what matters
	if described {
		removed = removalOf(a, &before, changes)
	}
	info, keptKeys := before, ""
	if unchanged := complete && described && !settingrules.ChangesTopic(before.Settings, changes); !unchanged {
		defer a.sessions.TopicsChanged()
		if info, keptKeys, err = in.apply(a, changes); err != nil {
			return topic{}, err
		}
	}
	after, err := topicOf(info, nil)
	after.Removal = removed
	after.Kept = manage.KeptInTopic(a.ctx, a.Client, &info, declared)
	after.Warning = cmp.Or(keptKeys, settingrules.RequireMatchWarning(a.ctx, a.Client, in.Topic, changes))
	return after, err
}

// apply makes the changes. The client libraries send complete, true or false, with every declaration.
func (in *alterTopicInput) apply(a admin, changes protocol.TopicSettings) (info protocol.TopicInfo, warning string, err error) {
	alter := func(s protocol.TopicSettings) (protocol.TopicInfo, error) { return a.AlterTopic(a.ctx, in.Topic, s) }
	switch isDeclaration := in.Complete != nil || settingrules.HasRevision(changes); {
	case in.AllowReorder:
		info, err = a.AlterTopicAllowingReorder(a.ctx, in.Topic, changes)
	case isDeclaration:
		info, warning, err = settingrules.AlterAsDeclared(changes, alter)
	default:
		info, err = alter(changes)
	}
	return info, warning, err
}

// previewTopicChange returns the topic as it is, with what the changes would remove.
func previewTopicChange(a admin, name string, changes protocol.TopicSettings, allowsReorder bool) (topic, error) {
	info, err := a.DescribeTopic(a.ctx, name)
	if err != nil {
		return topic{}, err
	}
	if err := manage.CheckSettingsChange(name, info.Settings, changes); err != nil {
		return topic{}, err
	}
	if err := manage.CheckMovingKeys(a.ctx, a.Client, name, changes, allowsReorder); err != nil {
		return topic{}, err
	}
	unchanged, err := topicOf(info, nil)
	unchanged.Removal = removalOf(a, &info, changes)
	unchanged.Warning = settingrules.RequireMatchWarning(a.ctx, a.Client, name, changes)
	return unchanged, err
}

// removalOf asks how many messages a change of a topic's settings, such as a shorter retention, would remove. It
// returns nil if the change removes nothing, or is not applied because its revision is outdated.
func removalOf(a admin, info *protocol.TopicInfo, changes protocol.TopicSettings) *removal {
	if settingrules.CompareTopicRevision(changes, info.Settings).Outdated() {
		return nil
	}
	r := manage.PreviewSettingsChange(a.ctx, a.Client, info, changes)
	warnings := r.Warnings()
	if len(warnings) == 0 {
		return nil
	}
	return &removal{Messages: r.Messages, Bytes: r.Bytes, Archived: r.Archives, ArchiveMessages: r.ArchiveMessages, ArchiveBytes: r.ArchiveBytes,
		AtMost: r.AtMost(), Compacts: r.Compacts, ExpiredJobs: r.ExpiredJobs, Uncounted: r.Uncounted, Warnings: warnings,
		Losses: r.Losses}
}
