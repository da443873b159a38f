// Package labels defines the labels of a subscription: named texts that the broker stores and does not interpret. A
// gateway keeps the settings of another protocol in them.
package labels

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// The limits. Sizes count the bytes of names and values.
const (
	MaxLabels     = 128       // of a subscription, and names to remove in one change
	MaxName       = 1 << 10   // bytes
	MaxBytes      = 32 << 10  // of a subscription
	MaxTopicBytes = 256 << 10 // of all subscriptions of a topic
)

// Set is the labels of one subscription, by name.
//
//wire:part unlisted,as=sortedLabels
type Set map[string]string

func (s Set) size() (n int) {
	for name, value := range s {
		n += len(name) + len(value)
	}
	return n
}

// Check refuses labels that exceed a limit or are not UTF-8.
//
// Errors: protocol.BadRequest, TooLarge.
func (s Set) Check() error {
	if len(s) > MaxLabels {
		return tooLarge("number of a queue's labels", len(s), MaxLabels)
	}
	if n := s.size(); n > MaxBytes {
		return tooLarge("bytes of a queue's labels", n, MaxBytes)
	}
	for name, value := range s {
		if len(name) > MaxName {
			return tooLarge("bytes of a label's name", len(name), MaxName)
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

// sortedLabels is a Set on the wire. The names ascend, so that a set has one encoding.
//
//wire:part unlisted,max=MaxLabels
type sortedLabels []label

type label struct {
	Name  string `wire:"name=label"` // 1 to 1,024 bytes of UTF-8
	Value string // UTF-8
}

func (s Set) appendTo(dst []byte) []byte {
	var list sortedLabels
	for _, name := range slices.Sorted(maps.Keys(s)) {
		list = append(list, label{name, s[name]})
	}
	return list.appendTo(dst)
}

func (s *Set) decode(f *protocol.Fields) {
	var list sortedLabels
	list.decode(f)
	*s = nil
	for i, l := range list {
		if i == 0 {
			*s = Set{}
		} else if l.Name <= list[i-1].Name {
			f.Refuse("the labels are not sorted by name")
		}
		(*s)[l.Name] = l.Value
	}
}

// Change removes labels of a queue of the topic in the key, and then sets others; the rest are kept.
//
//wire:message name=LabelChange,label=SUBSCRIPTION_LABEL
type Change struct {
	Name   string   // of the queue
	Remove []string `wire:"name=removed,max=MaxLabels,item=remove"`
	Set    Set      // sorted by label; a queue has at most 128, of 32 KiB together, and a topic 256 KiB
}

// Check refuses a change that no subscription could take.
//
// Errors: protocol.BadName, and those of Set.Check.
func (m *Change) Check() error {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return err
	}
	if len(m.Remove) > MaxLabels {
		return tooLarge("number of labels to remove", len(m.Remove), MaxLabels)
	}
	named := Set{}
	for _, name := range m.Remove {
		named[name] = ""
	}
	maps.Copy(named, m.Set)
	return named.Check()
}

// Reply is the labels of a queue, which the broker stores and does not interpret.
//
//wire:message name=LabelsReply,label=SUBSCRIPTION_LABELS reply
type Reply struct {
	Created uint64 `wire:"means=time"` // of the queue, ns since 1970
	Labels  Set    // sorted by label
}

// Key identifies a subscription in its topic. It includes the time of creation, because the logs of a restored backup
// may be older than its labels, and then give a generation again.
type Key = string

// KeyOf returns the key of a subscription.
func KeyOf(generation uint32, created uint64) Key { return fmt.Sprint(generation, "@", created) }

// Table is the labels of a topic and of its subscriptions.
//
// Ownership: immutable, like its sets.
type Table map[Key]map[string]string

// With returns the table after a change of one subscription.
//
// Errors: those of Set.Check.
func (t Table) With(key Key, remove []string, set Set) (Table, error) {
	changed := Set{}
	maps.Copy(changed, t[key])
	for _, name := range remove {
		delete(changed, name)
	}
	maps.Copy(changed, set)
	if err := changed.Check(); err != nil {
		return nil, err
	}
	next := t.Only(func(other Key) bool { return other != key })
	if len(changed) == 0 {
		return next, nil
	}
	size := changed.size()
	for _, s := range next {
		size += Set(s).size()
	}
	if size > MaxTopicBytes {
		return nil, tooLarge("bytes of the labels of a topic's queues", size, MaxTopicBytes)
	}
	if next == nil {
		next = Table{}
	}
	next[key] = changed
	return next, nil
}

// Only returns a table with the subscriptions that keep accepts; nil if there are none.
func (t Table) Only(keep func(Key) bool) Table {
	next := maps.Clone(t)
	maps.DeleteFunc(next, func(key Key, _ map[string]string) bool { return !keep(key) })
	if len(next) == 0 {
		return nil
	}
	return next
}

// Text returns the table as JSON, or nothing if it is empty.
func (t Table) Text() string {
	if len(t) == 0 {
		return ""
	}
	b, err := json.Marshal(t)
	if err != nil {
		panic(err) // a Table holds only strings
	}
	return string(b)
}

// Parse is the reverse of Text.
func Parse(text string) (t Table, err error) {
	if text != "" {
		err = json.Unmarshal([]byte(text), &t)
	}
	return t, err
}
