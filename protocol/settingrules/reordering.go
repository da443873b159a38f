package settingrules

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Reordering is the flags of TOPIC_ALTER. Adding partitions or changing key_hash is refused while a key's later messages
// could overtake its earlier ones, unless the request accepts that.
type Reordering uint16

// The flags. The lowest bit is used between nodes.
const (
	ReorderGroups Reordering = 2 << iota // consumer groups may have unread messages with keys
	ReorderQueues                        // queues that relate the jobs of a key may have unfinished or delayed ones

	ReorderNone Reordering = 0
	ReorderAll             = ReorderGroups | ReorderQueues
)

// The protocol.Error.Setting of the refusals that ReorderGroups and ReorderQueues override.
const (
	UnreadByGroup     = "groups"
	UnfinishedInQueue = "queues"
)

// AlterAsDeclared makes the change of a program's declaration with alter. If a backlog keeps the topic's keys from moving,
// it makes the rest of the change and returns a warning, because the program may have to start to work that backlog off.
func AlterAsDeclared(
	change protocol.TopicSettings, alter func(protocol.TopicSettings) (protocol.TopicInfo, error),
) (info protocol.TopicInfo, warning string, err error) {
	info, err = alter(change)
	refusal, isRefusal := errors.AsType[*protocol.Error](err)
	if !isRefusal || refusal.Setting != UnreadByGroup && refusal.Setting != UnfinishedInQueue {
		return info, "", err
	}
	movesKeys := func(s protocol.Setting) bool {
		return s.ID == protocol.SettingPartitions || s.ID == protocol.SettingKeyHash
	}
	if info, err = alter(slices.DeleteFunc(slices.Clone(change), movesKeys)); err != nil {
		return info, "", err
	}
	return info, fmt.Sprintf("the topic keeps its %d partitions and its key_hash: %s; %s", len(info.Partitions), refusal.Detail, refusal.Hint), nil
}
