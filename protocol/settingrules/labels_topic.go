package settingrules

import "github.com/millrace-mq/millrace/protocol"

// TopicLabelKey is the LabelKey of a topic's own labels, which have the limits of a subscription's.
const TopicLabelKey LabelKey = "topic"

// CopyOf is the label that names the topic whose messages a new topic will hold. With it, TOPIC_DEFINE makes the deny
// rules of that topic apply to the new one too.
const CopyOf = "copy.of"

// TopicDefinition has the settings and labels of a topic, which change in one step; TOPIC_DEFINE creates the topic, and
// TOPIC_REDEFINE changes it.
//
//wire:message name=TopicDefinition,label=topic definition
type TopicDefinition struct {
	Settings protocol.TopicSettings // TOPIC_REDEFINE refuses partitions
	Remove   []string               `wire:"max=MaxLabels,item=label"`
	Set      Labels                 // sorted by label, with the limits of a queue's labels

	Reordering Reordering `wire:"-"` // from the flags of TOPIC_ALTER
}

// TopicLabelReply is the labels of a topic, which the broker stores and does not interpret.
//
//wire:message name=TopicLabelsReply,label=TOPIC_LABELS reply
type TopicLabelReply struct {
	Defaults protocol.TopicSettings // that the answering node gives a new topic
	Labels   Labels                 // sorted by label
}
