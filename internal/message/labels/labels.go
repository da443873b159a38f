// Package labels defines the labels of a subscription: named texts that the broker stores and does not interpret. A
// gateway keeps the settings of another protocol in them.
package labels

import (
	"encoding/binary"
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

func (s Set) appendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(s)))
	for _, name := range slices.Sorted(maps.Keys(s)) {
		dst = protocol.AppendStr(protocol.AppendStr(dst, name), s[name])
	}
	return dst
}

// readSet reads labels. Their names must ascend, so that a set has one encoding.
func readSet(f *protocol.Fields, what string) (s Set, err error) {
	last := ""
	for i := range f.Count(MaxLabels, 4) {
		if s == nil {
			s = Set{}
		}
		name := f.Str()
		if i > 0 && name <= last {
			err = &protocol.Error{Code: protocol.BadRequest, Detail: what + ": the labels are not sorted by name"}
		}
		s[name], last = f.Str(), name
	}
	if malformed := f.Done(what); malformed != nil {
		return nil, malformed
	}
	return s, err
}

// Change is the payload of SUBSCRIPTION_LABEL. It removes labels and then sets others; the rest are kept.
//
//	name str | count u32 | count × ( remove str ) | count u32 | count × ( label str | value str )
type Change struct {
	Name   string // of the subscription
	Remove []string
	Set    Set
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

// AppendTo appends the message to dst.
func (m *Change) AppendTo(dst []byte) []byte {
	return m.Set.appendTo(appendNames(protocol.AppendStr(dst, m.Name), m.Remove))
}

// Decode reads the message from src.
func (m *Change) Decode(src []byte) (err error) {
	f := protocol.FieldsOf(src)
	*m = Change{Name: f.Str(), Remove: readNames(&f)}
	m.Set, err = readSet(&f, "SUBSCRIPTION_LABEL")
	return err
}

func appendNames(dst []byte, names []string) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(names)))
	for _, name := range names {
		dst = protocol.AppendStr(dst, name)
	}
	return dst
}

func readNames(f *protocol.Fields) (names []string) {
	for range f.Count(MaxLabels, 2) {
		names = append(names, f.Str())
	}
	return names
}

// Reply is the response to SUBSCRIPTION_LABELS.
//
//	created u64 | count u32 | count × ( label str | value str )
type Reply struct {
	Created uint64 // the subscription, ns since 1970
	Labels  Set
}

// AppendTo appends the message to dst.
func (m *Reply) AppendTo(dst []byte) []byte {
	return m.Labels.appendTo(binary.BigEndian.AppendUint64(dst, m.Created))
}

// Decode reads the message from src.
func (m *Reply) Decode(src []byte) (err error) {
	f := protocol.FieldsOf(src)
	m.Created = f.U64()
	m.Labels, err = readSet(&f, "SUBSCRIPTION_LABELS reply")
	return err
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
