package settingrules

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// This file defines the labels of a subscription: named texts that the broker stores and does not interpret. A
// gateway keeps the settings of another protocol in them.

// The limits. Sizes count the bytes of names and values.
const (
	MaxLabels          = 128       // of a subscription, and names to remove in one change
	MaxLabelName       = 1 << 10   // bytes
	MaxLabelBytes      = 32 << 10  // of a subscription
	MaxTopicLabelBytes = 256 << 10 // of all subscriptions of a topic
)

// Labels is the labels of one subscription, by name.
//
//wire:part unlisted,as=sortedLabels
type Labels map[string]string

func (s Labels) size() (n int) {
	for name, value := range s {
		n += len(name) + len(value)
	}
	return n
}

// Check refuses labels that exceed a limit or are not UTF-8.
//
// Errors: protocol.BadRequest, TooLarge.
func (s Labels) Check() error {
	if len(s) > MaxLabels {
		return tooLarge("number of a queue's labels", len(s), MaxLabels)
	}
	if n := s.size(); n > MaxLabelBytes {
		return tooLarge("bytes of a queue's labels", n, MaxLabelBytes)
	}
	for name, value := range s {
		if len(name) > MaxLabelName {
			return tooLarge("bytes of a label's name", len(name), MaxLabelName)
		}
		if name == "" || !utf8.ValidString(name) || !utf8.ValidString(value) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("label %q has no name or is not UTF-8", name), Setting: "labels"}
		}
	}
	return nil
}

func tooLarge(what string, actual, limit int) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: what, Actual: uint64(actual), Limit: uint64(limit), Setting: "labels"}
}

// sortedLabels is a Labels on the wire. The names ascend, so that a set has one encoding.
//
//wire:part unlisted,max=MaxLabels
type sortedLabels []label

type label struct {
	Name  string `wire:"name=label"` // 1 to 1,024 bytes of UTF-8
	Value string // UTF-8
}

func (s Labels) appendTo(dst []byte) []byte {
	var list sortedLabels
	for _, name := range slices.Sorted(maps.Keys(s)) {
		list = append(list, label{name, s[name]})
	}
	return list.appendTo(dst)
}

// decode reads a list of labels. They must be sorted by name, which also rules out duplicates.
func (s *Labels) decode(f *protocol.Fields) {
	var list sortedLabels
	list.decode(f)
	*s = nil
	for i, l := range list {
		if i == 0 {
			*s = Labels{}
		} else if l.Name <= list[i-1].Name {
			f.Refuse("the labels are not sorted by name")
		}
		(*s)[l.Name] = l.Value
	}
}

// LabelChange removes labels of a queue of the topic in the key, and then sets others; the rest are kept.
//
//wire:message name=LabelChange,label=SUBSCRIPTION_LABEL
type LabelChange struct {
	Name   string   // of the queue
	Remove []string `wire:"name=removed,max=MaxLabels,item=remove"`
	Set    Labels   // sorted by label; a queue has at most 128, of 32 KiB together, and a topic 256 KiB
}

// Check refuses a change that no subscription could take.
//
// Errors: protocol.BadName, and those of Labels.Check.
func (m *LabelChange) Check() error {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return err
	}
	if len(m.Remove) > MaxLabels {
		return tooLarge("number of labels to remove", len(m.Remove), MaxLabels)
	}
	named := Labels{}
	for _, name := range m.Remove {
		named[name] = ""
	}
	maps.Copy(named, m.Set)
	return named.Check()
}

// LabelReply is the labels of a queue, which the broker stores and does not interpret.
//
//wire:message name=LabelsReply,label=SUBSCRIPTION_LABELS reply
type LabelReply struct {
	Created uint64 `wire:"means=time"` // of the queue, ns since 1970
	Labels  Labels // sorted by label
}

// LabelKey identifies a subscription in its topic. It includes the time of creation, because the logs of a restored backup
// may be older than its labels, and then give a generation again.
type LabelKey = string

// LabelKeyOf returns the key of a subscription.
func LabelKeyOf(generation uint32, created uint64) LabelKey {
	return fmt.Sprint(generation, "@", created)
}

// LabelTable is the labels of a topic and of its subscriptions.
//
// Ownership: immutable, like its sets.
type LabelTable map[LabelKey]map[string]string

// With returns a copy of the table in which the labels under key, those of one queue or of the topic, have lost the
// names in remove and gained set. It fails if those labels, or all of the topic's together, would exceed their limit.
//
// Errors: those of Labels.Check.
func (t LabelTable) With(key LabelKey, remove []string, set Labels) (LabelTable, error) {
	changed := Labels{}
	maps.Copy(changed, t[key])
	for _, name := range remove {
		delete(changed, name)
	}
	maps.Copy(changed, set)
	if err := changed.Check(); err != nil {
		return nil, err
	}
	next := t.Only(func(other LabelKey) bool { return other != key })
	if len(changed) == 0 {
		return next, nil
	}
	size := changed.size()
	for _, s := range next {
		size += Labels(s).size()
	}
	if size > MaxTopicLabelBytes {
		return nil, tooLarge("bytes of the labels of a topic's queues", size, MaxTopicLabelBytes)
	}
	if next == nil {
		next = LabelTable{}
	}
	next[key] = changed
	return next, nil
}

// Only returns a table with the subscriptions that keep accepts; nil if there are none.
func (t LabelTable) Only(keep func(LabelKey) bool) LabelTable {
	next := maps.Clone(t)
	maps.DeleteFunc(next, func(key LabelKey, _ map[string]string) bool { return !keep(key) })
	if len(next) == 0 {
		return nil
	}
	return next
}

// Text returns the table as JSON, or nothing if it is empty.
func (t LabelTable) Text() string {
	if len(t) == 0 {
		return ""
	}
	b, err := json.Marshal(t)
	if err != nil {
		panic(err) // a LabelTable holds only strings
	}
	return string(b)
}

// ParseLabelTable is the reverse of Text.
func ParseLabelTable(text string) (t LabelTable, err error) {
	if text != "" {
		err = json.Unmarshal([]byte(text), &t)
	}
	return t, err
}
