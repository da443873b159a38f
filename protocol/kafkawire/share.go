package kafkawire

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// The verbs of Kafka's share groups. Their requests and replies have Sharing.
const (
	ShareHeartbeat Verb = "share_heartbeat"
	ShareConfigure Verb = "share_configure"
	ShareReset     Verb = "share_reset"
	ShareCheckName Verb = "share_check_name" // whether a consumer group may have the name
	ShareDescribe  Verb = "share_describe"
	ShareList      Verb = "share_list" // without a key
)

// Inspects reports whether only GROUP_INSPECT carries the verb.
func (v Verb) Inspects() bool { return v == Describe || v == ShareDescribe || v.Lists() }

// Lists reports whether the verb is about all groups, so that its request has no key.
func (v Verb) Lists() bool { return v == List || v == ShareList }

// The outcomes that only share groups have.
const (
	ConsumerGroup Outcome = "consumer_group" // the name belongs to one
	ShareGroup    Outcome = "share_group"    // likewise
	NotEmpty      Outcome = "not_empty"
)

// ConfigTopic has a subscription for each group with configs, which are that subscription's labels.
// Package broker/group/sharegroup gives the reason.
const ConfigTopic = "__group_configs"

// RefuseConfigTopic returns an error for ConfigTopic, which clients must not use as a topic of their own.
func RefuseConfigTopic(topic string) error {
	if topic != ConfigTopic {
		return nil
	}
	return &protocol.Error{Code: protocol.BadName, Detail: "topic name " + topic + " is reserved for the configs of Kafka groups"}
}

// The config that the coordinator itself reads, in ms, and its default.
const (
	ShareSessionConfig  = "share.session.timeout.ms"
	DefaultShareSession = 45 * time.Second
)

// The epochs with which a member joins and leaves a share group.
const (
	ShareJoinEpoch  = 0
	ShareLeaveEpoch = -1
)

// ShareRequest has the arguments of a verb.
type ShareRequest struct {
	Member ShareMember       `json:"member,omitzero"`  // of ShareHeartbeat
	Set    map[string]string `json:"set,omitempty"`    // of ShareConfigure
	Remove []string          `json:"remove,omitempty"` // likewise; applied first
	Reset  QueueReset        `json:"reset,omitzero"`   // of ShareReset
	After  string            `json:"after,omitempty"`  // of ShareList
	Stored bool              `json:"stored,omitempty"` // likewise: list the names that have configs instead

	Settings bool `json:"settings,omitempty"` // of ShareDescribe: include those of the queues
}

// ShareMember is a member of a share group.
type ShareMember struct {
	ID     string   `json:"id"`
	Epoch  int32    `json:"epoch"`
	Client string   `json:"client,omitempty"`
	Host   string   `json:"host,omitempty"`
	Rack   string   `json:"rack,omitempty"` // empty in a heartbeat = unchanged
	Topics []string `json:"topics"`         // nil in a heartbeat = unchanged
}

// QueueReset replaces a group's queue with one that starts at other offsets. The ID and the generation keep a late
// request from replacing a newer queue.
type QueueReset struct {
	Topic      string   `json:"topic"`
	TopicID    uint64   `json:"topic_id"`
	Generation uint32   `json:"generation"`
	Starts     []uint64 `json:"starts"` // by partition
}

// ShareReply is the result of a verb.
type ShareReply struct {
	Epoch   int32             `json:"epoch,omitempty"` // of the member, or of a described group
	Configs map[string]string `json:"configs,omitempty"`
	Topics  []ShareTopic      `json:"topics,omitempty"`  // that have the group's queue, by name; of a heartbeat, the member's
	Missing []string          `json:"missing,omitempty"` // the member's topics that exist and lack the queue
	Hidden  bool              `json:"hidden,omitempty"`  // Topics omits some that the user may not describe
	Partial bool              `json:"partial,omitempty"` // so do the topics of a member
	Taken   bool              `json:"taken,omitempty"`   // there is only a consumer group of that name
	Members []ShareMember     `json:"members,omitempty"`
	Groups  []ShareSummary    `json:"groups,omitempty"` // a page, by name
	More    bool              `json:"more,omitempty"`
}

// Exists reports whether a described group has members or queues.
func (r *ShareReply) Exists() bool { return len(r.Members) > 0 || len(r.Topics) > 0 || r.Hidden }

// ShareTopic is a topic that a share group reads.
type ShareTopic struct {
	Name       string `json:"name"`
	ID         uint64 `json:"id"`
	Partitions uint32 `json:"partitions"`

	Settings protocol.SubscriptionSettings `json:"settings,omitempty"` // of the queue, on request
}

// ShareSummary is a share group in a list.
type ShareSummary struct {
	Name    string `json:"name"`
	Members int    `json:"members,omitempty"`
}
