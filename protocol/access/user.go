package access

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// Quotas limit all connections of a user together. Zero means no limit.
type Quotas struct {
	Bytes       uint64 // published per second; 0 = no limit, as for the following fields
	Messages    uint64 // published per second
	Connections uint32 // open at a time
	Topics      uint32 // existing topics that the user created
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
//wire:message label=USER_PUT
type UserPut struct {
	What       uint8  `wire:"means=user put"` // which fields to set
	Roles      Roles  `wire:"means=roles"`
	Iterations uint32 // of the key derivation; 4,096 to 1,000,000
	Salt       string // 8 to 64 bytes; empty = no password
	StoredKey  string // 32 bytes: SHA-256 of the client's key
	ServerKey  string // 32 bytes
	Quotas     Quotas
}

// Check refuses unknown bits and roles.
func (m *UserPut) Check() error {
	if m.What&^allUserBits != 0 || m.Roles&^allRoles != 0 {
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("USER_PUT of 0x%02x with roles %s", m.What, m.Roles)}
	}
	return nil
}

// TokenInfo describes a token, without its secret.
type TokenInfo struct {
	ID      string
	Created uint64 `wire:"means=time"` // ns since 1970
	Expires uint64 `wire:"means=time"` // 0 = never, ns since 1970
}

// UserInfo describes a user, without secrets.
//
//wire:message label=user
type UserInfo struct {
	Name     string
	Roles    Roles `wire:"means=roles"`
	Password bool  // the user has one
	Quotas   Quotas
	Changed  uint64      `wire:"means=time"` // ns since 1970
	Tokens   []TokenInfo `wire:"max=MaxTokens"`
}

// UserListReply is one page of users, sorted by name.
//
//wire:message label=USER_LIST reply
type UserListReply struct {
	More  bool       // another page follows
	Items []UserInfo `wire:"max=maxUsersPage"`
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

// TokenPut adds or revokes a token of the user in the key. The token itself is not sent.
//
//wire:message label=TOKEN_PUT
type TokenPut struct {
	ID      string // 1 to 32 of a-z 0-9
	Hash    string // SHA-256 of the token; empty = revoke the token
	Expires uint64 `wire:"means=time"` // 0 = never, ns since 1970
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
