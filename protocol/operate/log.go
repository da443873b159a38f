package operate

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of the log messages.
const (
	MaxLevelMillis = 24 * 3600 * 1000 // longest duration of a temporary level
	MaxLines       = 40               // of a page
	MaxLine        = 1024             // bytes of a line; longer lines are truncated
)

// LogLevel sets or requests the log level.
//
//	level str | millis u32
type LogLevel struct {
	Level  string // debug, info, warn or error; empty = do not change it
	Millis uint32 // until the configured level applies again; 0 = until it is set again or the broker stops
}

// AppendTo appends the message to dst.
func (m *LogLevel) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint32(protocol.AppendStr(dst, m.Level), m.Millis)
}

// Decode reads the message from src.
func (m *LogLevel) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = LogLevel{Level: c.Str(), Millis: c.U32()}
	return c.Done("LOG_LEVEL")
}

// LogLevelReply is the current log level.
//
//	level str | before str | configured str | leftMillis u32
type LogLevelReply struct {
	Level      string
	Before     string // the level before the request
	Configured string // log.level
	LeftMillis uint32 // until the configured level applies again; 0 = no temporary level
}

// AppendTo appends the message to dst.
func (m *LogLevelReply) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(protocol.AppendStr(protocol.AppendStr(dst, m.Level), m.Before), m.Configured)
	return binary.BigEndian.AppendUint32(dst, m.LeftMillis)
}

// Decode reads the message from src.
func (m *LogLevelReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = LogLevelReply{Level: c.Str(), Before: c.Str(), Configured: c.Str(), LeftMillis: c.U32()}
	return c.Done("LOG_LEVEL reply")
}

// LogLines requests buffered log lines by number.
//
//	after u64
type LogLines struct{ After uint64 }

// AppendTo appends the message to dst.
func (m *LogLines) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, m.After) }

// Decode reads the message from src.
func (m *LogLines) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.After = c.U64()
	return c.Done("LOG_LINES")
}

// LogLinesReply is one page of lines. More is set if another follows.
//
//	more u8 | last u64 | count u32 | count × ( line str )
type LogLinesReply struct {
	More  bool
	Last  uint64 // number of the page's last line, or the requested number if there are none
	Lines []string
}

// AppendTo appends the message to dst.
func (m *LogLinesReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, bit.Of[uint8](m.More)), m.Last)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Lines)))
	for _, line := range m.Lines {
		dst = protocol.AppendStr(dst, line)
	}
	return dst
}

// Decode reads the message from src.
func (m *LogLinesReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = LogLinesReply{More: c.U8() != 0, Last: c.U64()}
	for range protocol.Room(&m.Lines, c.Count(MaxLines, 2)) {
		m.Lines = append(m.Lines, c.Str())
	}
	return c.Done("LOG_LINES reply")
}
