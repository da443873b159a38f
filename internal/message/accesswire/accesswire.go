// Package accesswire defines the messages for the keys of each SCRAM mechanism, and for Kafka's ACLs.
package accesswire

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// MechanismCertificate is the AUTH mechanism with which a gateway logs in a client whose certificate it has verified.
// Its one message is the gateway's token, a space, and the certificate's common name.
const MechanismCertificate = "CERTIFICATE"

// ScramPut sets the keys of one mechanism for the user in the key, who is created if necessary. An empty salt removes them.
//
//	mechanism str | iterations u32 | salt str | storedKey str | serverKey str
type ScramPut scram.Keys

// AppendTo appends the message to dst.
func (m *ScramPut) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(dst, m.Mechanism)
	dst = binary.BigEndian.AppendUint32(dst, m.Iterations)
	dst = protocol.AppendStr(dst, m.Salt)
	dst = protocol.AppendStr(dst, m.StoredKey)
	return protocol.AppendStr(dst, m.ServerKey)
}

// Decode reads the message from src.
func (m *ScramPut) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = scramPutOf(&f)
	return f.Done("SCRAM_PUT")
}

func scramPutOf(f *protocol.Fields) ScramPut {
	return ScramPut{Mechanism: f.Str(), Iterations: f.U32(), Salt: f.Str(), StoredKey: f.Str(), ServerKey: f.Str()}
}

// UserDefine is a USER_PUT and then a SCRAM_PUT, as one change.
//
//	scramput | userput
type UserDefine struct {
	Keys ScramPut
	User access.UserPut
}

// WithSHA512 adds the keys for SCRAM-SHA-512 to a request that sets that password. salt must be random.
func WithSHA512(put access.UserPut, password string, salt []byte) (*UserDefine, error) {
	keys := scram.Keys{Mechanism: scram.Mechanism512, Iterations: put.Iterations, Salt: string(salt)}
	err := keys.SetPassword(password)
	return &UserDefine{Keys: ScramPut(keys), User: put}, err
}

// AppendTo appends the message to dst.
func (m *UserDefine) AppendTo(dst []byte) []byte { return m.User.AppendTo(m.Keys.AppendTo(dst)) }

// Decode reads the message from src.
func (m *UserDefine) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = UserDefine{Keys: scramPutOf(&f)}
	user := f.Take(max(len(src)-len(m.Keys.AppendTo(nil)), 0))
	if err := f.Done("USER_DEFINE"); err != nil {
		return err
	}
	return m.User.Decode(user)
}

// ScramUser has the iteration counts of a user's keys; 0 = none.
type ScramUser struct {
	Name           string
	SHA256, SHA512 uint32
}

// MaxScramUsers is the number of users in a page, which then fits a control frame.
const MaxScramUsers = 500

// ScramListReply is one page of the users that have keys, sorted by name.
//
//	more u8 | count u32 | count × ( name str | sha256 u32 | sha512 u32 )
type ScramListReply struct {
	More  bool
	Items []ScramUser
}

// AppendTo appends the message to dst.
func (m *ScramListReply) AppendTo(dst []byte) []byte {
	dst = append(dst, bit.Of[uint8](m.More))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for _, u := range m.Items {
		dst = protocol.AppendStr(dst, u.Name)
		dst = binary.BigEndian.AppendUint32(dst, u.SHA256)
		dst = binary.BigEndian.AppendUint32(dst, u.SHA512)
	}
	return dst
}

// Decode reads the message from src.
func (m *ScramListReply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ScramListReply{More: f.U8() != 0}
	for range protocol.Room(&m.Items, f.Count(MaxScramUsers, 10)) {
		m.Items = append(m.Items, ScramUser{f.Str(), f.U32(), f.U32()})
	}
	return f.Done("SCRAM_LIST reply")
}

// RuleEdit adds Kafka's operations to a rule, or removes them, and keeps its others.
//
//	remove u8 | rule
type RuleEdit struct {
	Remove bool
	Rule   access.Rule // its rights have access.KafkaACL
}

// AppendTo appends the message to dst.
func (m *RuleEdit) AppendTo(dst []byte) []byte {
	return m.Rule.AppendTo(append(dst, bit.Of[uint8](m.Remove)))
}

// Decode reads the message from src.
func (m *RuleEdit) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = RuleEdit{Remove: f.U8() != 0}
	if len(src) == 0 {
		return f.Done("ACL_EDIT")
	}
	return m.Rule.Decode(src[1:])
}
