package labels

import "github.com/millrace-mq/millrace/protocol"

// TopicKey is the Key of a topic's own labels, which have the limits of a subscription's.
const TopicKey Key = "topic"

// Definition has the settings and labels of a topic, which change in one step; TOPIC_DEFINE creates the topic, and
// TOPIC_REDEFINE changes it.
//
//wire:message name=TopicDefinition,label=topic definition
type Definition struct {
	Settings protocol.TopicSettings // TOPIC_REDEFINE refuses partitions
	Remove   []string               `wire:"max=MaxLabels,item=label"`
	Set      Set                    // sorted by label, with the limits of a queue's labels
}

// TopicReply is the labels of a topic, which the broker stores and does not interpret.
//
//wire:message name=TopicLabelsReply,label=TOPIC_LABELS reply
type TopicReply struct {
	Defaults protocol.TopicSettings // that the answering node gives a new topic
	Labels   Set                    // sorted by label
}
