package operate

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of a configuration reply.
const (
	MaxKeys     = 1000 // of a reply
	MaxProblems = 100  // of a reply
	MaxText     = 400  // bytes of a value, an origin or a problem
)

// Config requests or reloads a broker's configuration.
//
//	reload u8
type Config struct{ Reload bool }

// AppendTo appends the message to dst.
func (m *Config) AppendTo(dst []byte) []byte { return append(dst, bit.Of[uint8](m.Reload)) }

// Decode reads the message from src.
func (m *Config) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.Reload = c.U8() != 0
	return c.Done("CONFIG")
}

// Key is one configuration key. After a reload, only the changed keys are returned.
//
//	name str | value str | before str | origin str | restart u8
type Key struct {
	Name    string
	Value   string // in its text form; for secrets, only the file name
	Before  string // after a reload: the previous value
	Origin  string // the source of the value
	Restart bool   // after a reload: it takes effect at the next start
}

// AppendTo appends the message to dst.
func (m *Key) AppendTo(dst []byte) []byte {
	for _, text := range []string{m.Name, m.Value, m.Before, m.Origin} {
		dst = protocol.AppendStr(dst, text)
	}
	return append(dst, bit.Of[uint8](m.Restart))
}

// Decode reads the message from src.
func (m *Key) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = keyOf(&c)
	return c.Done("key")
}

func keyOf(c *protocol.Fields) Key {
	return Key{Name: c.Str(), Value: c.Str(), Before: c.Str(), Origin: c.Str(), Restart: c.U8() != 0}
}

// ConfigReply is the configuration. After a reload it has the changed keys, or the problems that prevented the
// reload.
//
//	count u32 | count × ( key ) | count u32 | count × ( problem str )
type ConfigReply struct {
	Keys     []Key
	Problems []string
}

// AppendTo appends the message to dst.
func (m *ConfigReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Keys)))
	for i := range m.Keys {
		dst = m.Keys[i].AppendTo(dst)
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Problems)))
	for _, text := range m.Problems {
		dst = protocol.AppendStr(dst, text)
	}
	return dst
}

// Decode reads the message from src.
func (m *ConfigReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = ConfigReply{}
	for range protocol.Room(&m.Keys, c.Count(MaxKeys, 4*2+1)) {
		m.Keys = append(m.Keys, keyOf(&c))
	}
	for range protocol.Room(&m.Problems, c.Count(MaxProblems, 2)) {
		m.Problems = append(m.Problems, c.Str())
	}
	return c.Done("CONFIG reply")
}
