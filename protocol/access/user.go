package access

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Quotas limit all connections of a user together. Zero means no limit.
type Quotas struct {
	Bytes       uint64 // published a second
	Messages    uint64 // published a second
	Connections uint32
	Topics      uint32 // existing topics that the user created
}

func (m *Quotas) appendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, m.Bytes)
	dst = binary.BigEndian.AppendUint64(dst, m.Messages)
	dst = binary.BigEndian.AppendUint32(dst, m.Connections)
	return binary.BigEndian.AppendUint32(dst, m.Topics)
}

func quotasOf(c *protocol.Fields) Quotas {
	return Quotas{Bytes: c.U64(), Messages: c.U64(), Connections: c.U32(), Topics: c.U32()}
}

// Bits of UserPut.What.
const (
	UserNew      uint8 = 1 << iota // the user must not exist; without this bit the user must exist
	UserRoles                      // set the roles
	UserPassword                   // set the password; an empty salt removes it
	UserQuotas                     // set the quotas

	allUserBits = UserNew | UserRoles | UserPassword | UserQuotas
)

// UserPut creates or changes the user in the key. The password is never sent: the client derives its keys (package
// scram).
//
//	what u8 | roles u8 | iterations u32 | salt str | storedKey str | serverKey str |
//	bytes u64 | messages u64 | connections u32 | topics u32
type UserPut struct {
	What       uint8
	Roles      Roles
	Iterations uint32
	Salt       string
	StoredKey  string
	ServerKey  string
	Quotas     Quotas
}

// Check refuses unknown bits and roles.
func (m *UserPut) Check() error {
	if m.What&^allUserBits != 0 || m.Roles&^allRoles != 0 {
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("USER_PUT of 0x%02x with roles %s", m.What, m.Roles)}
	}
	return nil
}

// AppendTo appends the message to dst.
func (m *UserPut) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, m.What, uint8(m.Roles)), m.Iterations)
	dst = protocol.AppendStr(protocol.AppendStr(protocol.AppendStr(dst, m.Salt), m.StoredKey), m.ServerKey)
	return m.Quotas.appendTo(dst)
}

// Decode reads the message from src.
func (m *UserPut) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = UserPut{What: c.U8(), Roles: Roles(c.U8()), Iterations: c.U32(), Salt: c.Str(), StoredKey: c.Str(), ServerKey: c.Str(), Quotas: quotasOf(&c)}
	return c.Done("USER_PUT")
}

// TokenInfo describes a token, without its secret.
type TokenInfo struct {
	ID      string
	Created uint64 // ns since 1970
	Expires uint64 // ns since 1970; 0 = never
}

// UserInfo describes a user, without secrets.
//
//	name str | roles u8 | password u8 | bytes u64 | messages u64 | connections u32 | topics u32 | changed u64 |
//	count u32 | count × ( id str | created u64 | expires u64 )
type UserInfo struct {
	Name     string
	Roles    Roles
	Password bool // the user has a password
	Quotas   Quotas
	Changed  uint64 // ns since 1970
	Tokens   []TokenInfo
}

// AppendTo appends the message to dst.
func (m *UserInfo) AppendTo(dst []byte) []byte {
	dst = m.Quotas.appendTo(append(protocol.AppendStr(dst, m.Name), uint8(m.Roles), bit.Of[uint8](m.Password)))
	dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, m.Changed), uint32(len(m.Tokens)))
	for i := range m.Tokens {
		t := &m.Tokens[i]
		dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(protocol.AppendStr(dst, t.ID), t.Created), t.Expires)
	}
	return dst
}

// Decode reads the message from src.
func (m *UserInfo) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = userOf(&c)
	return c.Done("user")
}

func userOf(c *protocol.Fields) UserInfo {
	m := UserInfo{Name: c.Str(), Roles: Roles(c.U8()), Password: c.U8() != 0, Quotas: quotasOf(c), Changed: c.U64()}
	for range protocol.Room(&m.Tokens, c.Count(MaxTokens, 18)) {
		m.Tokens = append(m.Tokens, TokenInfo{ID: c.Str(), Created: c.U64(), Expires: c.U64()})
	}
	return m
}

// UserListReply is one page of users. More is set if another follows.
//
//	more u8 | count u32 | count × ( userinfo )
type UserListReply struct {
	More  bool
	Items []UserInfo
}

// maxUsersPage users with all their tokens fit a control frame.
const maxUsersPage = 50

// Page fills the reply with the users after a given name. The users must be sorted by name.
func (m *UserListReply) Page(all []UserInfo, ask *protocol.TopicList) {
	for i := range all {
		if all[i].Name <= ask.After {
			continue
		}
		if n := len(m.Items); n == maxUsersPage || ask.Limit > 0 && n == int(ask.Limit) {
			m.More = true
			return
		}
		m.Items = append(m.Items, all[i])
	}
}

// AppendTo appends the message to dst.
func (m *UserListReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *UserListReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = UserListReply{More: c.U8() != 0}
	for range protocol.Room(&m.Items, c.Count(maxUsersPage, 40)) {
		m.Items = append(m.Items, userOf(&c))
	}
	return c.Done("USER_LIST reply")
}

// TokenPut adds or revokes a token of the user in the key. The token itself is not sent.
//
//	id str | hash str | expires u64
type TokenPut struct {
	ID      string // 1 to 32 of a–z 0–9
	Hash    string // SHA-256 of the token; empty = revoke the token with that id
	Expires uint64 // ns since 1970; 0 = never
}

// Check refuses an invalid id or hash.
func (m *TokenPut) Check() error {
	ok := len(m.ID) > 0 && len(m.ID) <= MaxTokenID
	for i := range len(m.ID) {
		c := m.ID[i]
		ok = ok && (c >= 'a' && c <= 'z' || c >= '0' && c <= '9')
	}
	if !ok || len(m.Hash) != 0 && len(m.Hash) != 32 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("token of id %q with a hash of %d bytes", m.ID, len(m.Hash))}
	}
	return nil
}

// AppendTo appends the message to dst.
func (m *TokenPut) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(protocol.AppendStr(protocol.AppendStr(dst, m.ID), m.Hash), m.Expires)
}

// Decode reads the message from src.
func (m *TokenPut) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = TokenPut{ID: c.Str(), Hash: c.Str(), Expires: c.U64()}
	return c.Done("TOKEN_PUT")
}

// UserChange is a change to a user. Nil fields are left unchanged.
type UserChange struct {
	New      bool // the user must not exist; without this bit the user must exist
	Roles    *Roles
	Password *string // "" removes it
	Quotas   *Quotas
}

// Request returns the change in its wire form, with derived keys instead of the password. salt must be random.
//
// Errors: those of scram.Derive.
func (u *UserChange) Request(salt []byte) (m UserPut, err error) {
	if u.New {
		m.What |= UserNew
	}
	if u.Roles != nil {
		m.What, m.Roles = m.What|UserRoles, *u.Roles
	}
	if u.Quotas != nil {
		m.What, m.Quotas = m.What|UserQuotas, *u.Quotas
	}
	switch {
	case u.Password == nil:
	case *u.Password == "":
		m.What |= UserPassword
	default:
		err = m.SetPassword(*u.Password, salt)
	}
	return m, err
}
