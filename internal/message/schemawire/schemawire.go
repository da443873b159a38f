// Package schemawire has the requests and replies of topics' schemas, and the versions that a topic keeps.
package schemawire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Put gives the topic in the key a schema.
//
//	warn u8 | document str
type Put struct {
	Warn     bool
	Document string
}

// AppendTo appends the message to dst. The document must have passed Compile.
func (m *Put) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(append(dst, bit.Of[uint8](m.Warn)), m.Document)
}

// Decode reads the message from src.
func (m *Put) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Put{Warn: f.U8() != 0, Document: f.Str()}
	return f.Done("SCHEMA_PUT")
}

// Get asks for a version of the schema of the topic in the key.
//
//	version u32
type Get struct {
	Version uint32 // 0 = the latest
}

// AppendTo appends the message to dst.
func (m *Get) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint32(dst, m.Version) }

// Decode reads the message from src.
func (m *Get) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Get{Version: f.U32()}
	return f.Done("SCHEMA_GET")
}

// Info describes one version of a topic's schema.
//
//	topic str | version u32 | oldest u32 | latest u32 | warn u8 | created u64 | violations u64 | document str
type Info struct {
	Topic          string
	Version        uint32
	Oldest, Latest uint32 // the versions that are kept
	Warn           bool
	Created        uint64 // ns since 1970
	Violations     uint64 // of the latest version, in a reply to Get
	Document       string // empty in a list
}

// minInfo is the size of an Info without its strings, in bytes.
const minInfo = 33

// Size is the length of the encoded message.
func (m *Info) Size() int { return minInfo + len(m.Topic) + len(m.Document) }

// AppendTo appends the message to dst.
func (m *Info) AppendTo(dst []byte) []byte {
	be := binary.BigEndian
	dst = protocol.AppendStr(dst, m.Topic)
	dst = be.AppendUint32(dst, m.Version)
	dst = be.AppendUint32(dst, m.Oldest)
	dst = be.AppendUint32(dst, m.Latest)
	dst = append(dst, bit.Of[uint8](m.Warn))
	dst = be.AppendUint64(dst, m.Created)
	dst = be.AppendUint64(dst, m.Violations)
	return protocol.AppendStr(dst, m.Document)
}

func readInfo(f *protocol.Fields) Info {
	return Info{Topic: f.Str(), Version: f.U32(), Oldest: f.U32(), Latest: f.U32(), Warn: f.U8() != 0, Created: f.U64(), Violations: f.U64(), Document: f.Str()}
}

// Decode reads the message from src.
func (m *Info) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = readInfo(&f)
	return f.Done("description of a schema")
}

// PutReply says what SCHEMA_PUT did.
//
//	changed u8 | info schemainfo
type PutReply struct {
	Changed bool
	Info    Info
}

// AppendTo appends the message to dst.
func (m *PutReply) AppendTo(dst []byte) []byte {
	return m.Info.AppendTo(append(dst, bit.Of[uint8](m.Changed)))
}

// Decode reads the message from src.
func (m *PutReply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = PutReply{Changed: f.U8() != 0, Info: readInfo(&f)}
	return f.Done("SCHEMA_PUT reply")
}

// ListReply is one page of latest versions, in the order of their topics.
//
//	more u8 | count u32 | count × ( info schemainfo )
type ListReply struct {
	More  bool
	Items []Info
}

// AppendTo appends the message to dst.
func (m *ListReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *ListReply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ListReply{More: f.U8() != 0}
	for range protocol.Room(&m.Items, f.Count(protocol.MaxListItems, minInfo)) {
		m.Items = append(m.Items, readInfo(&f))
	}
	return f.Done("SCHEMA_LIST reply")
}
