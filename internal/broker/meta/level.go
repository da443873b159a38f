package meta

import "github.com/millrace-mq/millrace/protocol"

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

// Level returns the lowest level that can apply a placed command.
func (c *Command) Level() Level {
	switch {
	case c.SetRoster != nil:
		return Level3
	case c.SetSchema != nil:
		return LevelSchemas
	case c.AddLogin != nil, c.RemoveLogin != "":
		return LevelLogins
	case c.LabelSubscription != nil:
		return LevelLabels
	case c.CreateTopic != nil && len(c.CreateTopic.Labels) > 0,
		c.AlterTopic != nil && len(c.AlterTopic.Labels)+len(c.AlterTopic.RemoveLabels) > 0:
		return Level3
	case c.AlterTopic != nil && c.AlterTopic.Moves != nil:
		return max(LevelMoves, levelOf(c.AlterTopic.Settings))
	case c.Reassign != nil, c.FinishMoves != nil, c.RemoveNode != nil, c.ForgetNode != nil,
		c.AddNode != nil && c.AddNode.Replaces != 0:
		return LevelMoves
	case c.AlterTopic != nil:
		return levelOf(c.AlterTopic.Settings)
	case c.CreateTopic != nil:
		return levelOf(c.CreateTopic.Settings)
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
