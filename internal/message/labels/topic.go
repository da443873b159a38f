package labels

import (
	"github.com/millrace-mq/millrace/protocol"
)

// TopicKey is the Key of a topic's own labels, which have the limits of a subscription's.
const TopicKey Key = "topic"

// Definition is the payload of TOPIC_DEFINE and TOPIC_REDEFINE, which change settings and labels in one step.
//
//	settings | count u32 | count × ( remove str ) | count u32 | count × ( label str | value str )
type Definition struct {
	Settings protocol.TopicSettings
	Remove   []string
	Set      Set
}

// AppendTo appends the message to dst.
func (m *Definition) AppendTo(dst []byte) []byte {
	return m.Set.appendTo(appendNames(m.Settings.AppendTo(dst), m.Remove))
}

// Decode reads the message from src.
func (m *Definition) Decode(src []byte) (err error) {
	f := protocol.FieldsOf(src)
	*m = Definition{Settings: readSettings(&f), Remove: readNames(&f)}
	m.Set, err = readSet(&f, "topic definition")
	return err
}

// TopicReply is the response to TOPIC_LABELS.
//
//	defaults settings | count u32 | count × ( label str | value str )
type TopicReply struct {
	Defaults protocol.TopicSettings // that the answering node gives a new topic
	Labels   Set
}

// AppendTo appends the message to dst.
func (m *TopicReply) AppendTo(dst []byte) []byte {
	return m.Labels.appendTo(m.Defaults.AppendTo(dst))
}

// Decode reads the message from src.
func (m *TopicReply) Decode(src []byte) (err error) {
	f := protocol.FieldsOf(src)
	m.Defaults = readSettings(&f)
	m.Labels, err = readSet(&f, "TOPIC_LABELS reply")
	return err
}

func readSettings(f *protocol.Fields) (list protocol.TopicSettings) {
	for range f.Count(256, 10) {
		list = append(list, protocol.Setting{ID: protocol.SettingID(f.U16()), Value: f.U64()})
	}
	return list
}
