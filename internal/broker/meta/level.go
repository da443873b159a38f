package meta

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/message/schemawire"
	"github.com/millrace-mq/millrace/protocol"
)

// Level numbers the sets of commands that successive versions can apply. A node stops at a command that it cannot
// read, so during a rolling upgrade the metadata leader refuses commands above the level of another member.
type Level uint32

// The levels. A node that announces none has level 0.
const (
	LevelMoves         Level = 1 // moves, removal of nodes, snapshots of the state, and topic settings after compress
	LevelArchives      Level = 2 // no new command: replicas copy archives, and leaders wait for that before they drop a replica
	LevelRelayMark     Level = 2 // no new command: leaders mark the topics that decide transactions for other topics
	LevelEventIDs      Level = 2 // no new command: the HTTP API accepts event ids that name a topic or a time
	LevelFreeIDs       Level = 2 // no new command: leaders apply CANCEL records that free message IDs
	LevelGroups        Level = 2 // no new command: the coordinator obeys protocol.GroupsComplete
	LevelLogins        Level = 2 // logins of browsers
	LevelLabels        Level = 2 // labels of subscriptions
	LevelSchemas       Level = 2 // schemas of topics
	LevelLogAppendTime Level = 2 // the topic setting log_append_time

	Level3       Level = 3 // the commands, records and requests that release 0.3.0 lacks
	CurrentLevel       = Level3
)

// The release to which the data can return until an upgrade is complete, and its level.
const (
	PreviousRelease       = "0.3.0"
	PreviousLevel   Level = 2
)

// HoldLevel returns the level at which an upgrade from a release is held, or 0 for the empty string.
func HoldLevel(release string) (Level, error) {
	switch release {
	case "":
		return 0, nil
	case PreviousRelease:
		return PreviousLevel, nil
	}
	return 0, fmt.Errorf("an upgrade can be held only at release %s, not at %q", PreviousRelease, release)
}

// SchemaLevel returns the lowest level that can apply a version of a schema, or its removal if v is nil.
func SchemaLevel(v *schemawire.Version) Level {
	if v != nil {
		if _, s, err := schemawire.Compile([]byte(v.Document)); err == nil && s.Extended() {
			return Level3 // an older leader would refuse every value
		}
	}
	return LevelSchemas
}

// TopicLevel returns the lowest level that can store a topic's settings, and that many changes of its labels.
func TopicLevel(settings protocol.TopicSettings, labels int) Level {
	if labels > 0 {
		return Level3
	}
	return levelOf(settings)
}

// Level returns the lowest level that can apply a placed command.
func (c *Command) Level() Level {
	switch {
	case c.AbandonRestore != 0, c.CreateTopic != nil && c.CreateTopic.Restored != nil:
		return Level3
	case c.SetRoster != nil:
		return Level3
	case c.CreateSubscription != nil && c.CreateSubscription.Spec.Settings.Get(protocol.SettingRate) != 0,
		c.AlterSubscription != nil && c.AlterSubscription.Spec.Settings.Get(protocol.SettingRate) != 0:
		return Level3
	case c.SetSchema != nil:
		return SchemaLevel(c.SetSchema.Version)
	case c.AddLogin != nil, c.RemoveLogin != "":
		return LevelLogins
	case c.LabelSubscription != nil:
		return LevelLabels
	case c.AlterTopic != nil && c.AlterTopic.Moves != nil:
		return max(LevelMoves, TopicLevel(c.AlterTopic.Settings, len(c.AlterTopic.Labels)+len(c.AlterTopic.RemoveLabels)))
	case c.Reassign != nil, c.FinishMoves != nil, c.RemoveNode != nil, c.ForgetNode != nil,
		c.AddNode != nil && c.AddNode.Replaces != 0:
		return LevelMoves
	case c.AlterTopic != nil:
		return TopicLevel(c.AlterTopic.Settings, len(c.AlterTopic.Labels)+len(c.AlterTopic.RemoveLabels))
	case c.CreateTopic != nil:
		return TopicLevel(c.CreateTopic.Settings, len(c.CreateTopic.Labels))
	}
	return 0
}

func levelOf(settings protocol.TopicSettings) (level Level) {
	for _, s := range settings {
		switch {
		case s.ID > protocol.SettingLogAppendTime:
			level = max(level, Level3)
		case s.ID == protocol.SettingLogAppendTime:
			level = max(level, LevelLogAppendTime)
		case s.ID > protocol.SettingCompress:
			level = max(level, LevelMoves)
		}
	}
	return level
}
