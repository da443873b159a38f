package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// User is the stored record of a user.
type User struct {
	Name     string
	Roles    access.Roles
	Verifier *scram.Verifier // nil = no password
	Quotas   access.Quotas
	Changed  int64 // ns since 1970
	Tokens   []Token
}

// Token is the stored record of a token, without the token itself.
type Token struct {
	ID      string
	Hash    [sha256.Size]byte
	Created int64 // ns since 1970
	Expires int64 // ns since 1970; 0 = never
}

// SecretSize is the size of the secret of a table, bytes.
const SecretSize = 32

// Table is users, tokens and rules at one moment. The zero value is not usable; New makes one.
//
// Ownership: immutable, with everything that it holds; safe for concurrent use.
type Table struct {
	secret [SecretSize]byte
	users  map[string]*User
	tokens map[string]*User // by id of the token
	rules  []access.Rule
	counts []uint32 // iterations of all passwords, ascending
	topics map[string]string

	origins map[string][]string // by topic: whose dead letters it holds
}

// New returns an empty table. The secret must be random and is stored with the table. It makes the responses for
// unknown users unpredictable.
func New(secret [SecretSize]byte) *Table {
	return &Table{secret: secret, users: map[string]*User{}, tokens: map[string]*User{}, topics: map[string]string{}}
}

// Users returns all users by name.
func (t *Table) Users() []*User {
	list := make([]*User, 0, len(t.users))
	for _, name := range slices.Sorted(maps.Keys(t.users)) {
		list = append(list, t.users[name])
	}
	return list
}

// Len counts the users.
func (t *Table) Len() int { return len(t.users) }

// User returns the user with that name, or nil.
func (t *Table) User(name string) *User { return t.users[name] }

// Rules returns the rules, the oldest first. The caller does not change them.
func (t *Table) Rules() []access.Rule { return t.rules }

// Admins counts the admins that have a password or a token. A table without one can be changed only by writing its
// file.
func (t *Table) Admins() (n int) {
	for _, u := range t.users {
		if u.Roles&access.RoleAdmin != 0 && (u.Verifier != nil || len(u.Tokens) > 0) {
			n++
		}
	}
	return n
}

// Info describes the user, without secrets.
func (u *User) Info() access.UserInfo {
	info := access.UserInfo{Name: u.Name, Roles: u.Roles, Password: u.Verifier != nil, Quotas: u.Quotas, Changed: uint64(u.Changed)}
	for _, k := range u.Tokens {
		info.Tokens = append(info.Tokens, access.TokenInfo{ID: k.ID, Created: uint64(k.Created), Expires: uint64(k.Expires)})
	}
	return info
}

// Verifier returns a user's password verifier. For an unknown user, or one without a password, it returns a
// plausible one that is stable for the name, has the iteration count of a real user, and matches no password. The
// work is the same in all cases.
func (t *Table) Verifier(name string) (v scram.Verifier, known bool) {
	fake := t.fake(name)
	u := t.users[name]
	if u == nil || u.Verifier == nil {
		return fake, false
	}
	return *u.Verifier, true
}

// fake is the verifier of a user who does not exist.
func (t *Table) fake(name string) scram.Verifier {
	derive := func(what string) (out [sha256.Size]byte) {
		m := hmac.New(sha256.New, t.secret[:])
		m.Write([]byte(what))
		m.Write([]byte(name))
		m.Sum(out[:0])
		return out
	}
	salt := derive("salt ")
	v := scram.Verifier{Salt: salt[:scram.SaltSize], Iterations: scram.Iterations, StoredKey: derive("stored "), ServerKey: derive("server ")}
	if n := uint64(len(t.counts)); n > 0 {
		v.Iterations = t.counts[binary.BigEndian.Uint64(salt[scram.SaltSize:])%n]
	}
	return v
}

// rebuilt computes what follows from the users.
func (t *Table) rebuilt() *Table {
	t.tokens, t.counts = make(map[string]*User), nil
	for _, u := range t.users {
		for i := range u.Tokens {
			t.tokens[u.Tokens[i].ID] = u
		}
		if u.Verifier != nil {
			t.counts = append(t.counts, u.Verifier.Iterations)
		}
	}
	slices.Sort(t.counts)
	return t
}

// copied is a table that may be changed: its maps are its own, the users are not.
func (t *Table) copied() *Table {
	return &Table{secret: t.secret, users: maps.Clone(t.users), tokens: t.tokens, rules: t.rules, counts: t.counts, topics: t.topics, origins: t.origins}
}

// PutUser returns a table with the user created or changed, and the user.
//
// Errors: BadName, Exists, UnknownUser, Unsupported, BadRequest; Quota when there are too many users.
func (t *Table) PutUser(name string, m *access.UserPut, now int64) (*Table, *User, error) {
	if err := errorsOf(access.ValidUser(name), m.Check()); err != nil {
		return nil, nil, err
	}
	old := t.users[name]
	switch isNew := m.What&access.UserNew != 0; {
	case isNew && old != nil:
		return nil, nil, &protocol.Error{Code: protocol.Exists, Detail: "user " + name}
	case !isNew && old == nil:
		return nil, nil, unknownUser(name)
	case isNew && len(t.users) >= access.MaxUsers:
		return nil, nil, &protocol.Error{Code: protocol.Quota, Detail: "users", Actual: uint64(len(t.users)) + 1, Limit: access.MaxUsers, Setting: "users"}
	}
	u := User{Name: name}
	if old != nil {
		u = *old
	}
	u.Changed = now
	if m.What&access.UserRoles != 0 {
		u.Roles = m.Roles
	}
	if m.What&access.UserQuotas != 0 {
		u.Quotas = m.Quotas
	}
	if m.What&access.UserPassword != 0 {
		v, err := verifierOf(m)
		if err != nil {
			return nil, nil, err
		}
		u.Verifier = v
	}
	next := t.copied()
	next.users[name] = &u
	return next.rebuilt(), &u, nil
}

// verifierOf reads what is kept of a password; nil for none.
func verifierOf(m *access.UserPut) (*scram.Verifier, error) {
	if m.Salt == "" && m.StoredKey == "" && m.ServerKey == "" {
		return nil, nil
	}
	v := &scram.Verifier{Salt: []byte(m.Salt), Iterations: m.Iterations}
	if err := v.Check(); err != nil {
		return nil, err
	}
	if len(m.StoredKey) != scram.KeySize || len(m.ServerKey) != scram.KeySize {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("keys of %d and %d bytes, want %d", len(m.StoredKey), len(m.ServerKey), scram.KeySize)}
	}
	copy(v.StoredKey[:], m.StoredKey)
	copy(v.ServerKey[:], m.ServerKey)
	return v, nil
}

// DeleteUser returns a table without the user. Rules that name the user are kept.
//
// Errors: UnknownUser.
func (t *Table) DeleteUser(name string) (*Table, error) {
	if t.users[name] == nil {
		return nil, unknownUser(name)
	}
	next := t.copied()
	delete(next.users, name)
	return next.rebuilt(), nil
}

// PutToken returns a table in which the user's token is added or revoked.
//
// Errors: UnknownUser for an unknown user, or an unknown token to revoke; Exists for an id that is in use;
// BadRequest; Quota.
func (t *Table) PutToken(name string, m *access.TokenPut, now int64) (*Table, error) {
	if err := m.Check(); err != nil {
		return nil, err
	}
	u := t.users[name]
	if u == nil {
		return nil, unknownUser(name)
	}
	changed := *u
	changed.Changed = now
	holder := t.tokens[m.ID]
	switch {
	case m.Hash == "" && holder != u:
		return nil, &protocol.Error{Code: protocol.UnknownUser, Detail: fmt.Sprintf("user %s has no token %s", name, m.ID)}
	case m.Hash == "":
		changed.Tokens = slices.DeleteFunc(slices.Clone(u.Tokens), func(k Token) bool { return k.ID == m.ID })
	case holder != nil:
		return nil, &protocol.Error{Code: protocol.Exists, Detail: "token " + m.ID}
	case len(u.Tokens) >= access.MaxTokens:
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "tokens of user " + name, Actual: uint64(len(u.Tokens)) + 1, Limit: access.MaxTokens, Setting: "tokens"}
	case m.Expires > 1<<63-1:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "token expires after the year 2262"}
	default:
		k := Token{ID: m.ID, Created: now, Expires: int64(m.Expires)}
		copy(k.Hash[:], m.Hash)
		changed.Tokens = append(slices.Clone(u.Tokens), k)
	}
	next := t.copied()
	next.users[name] = &changed
	return next.rebuilt(), nil
}

// PutRule returns a table with the rule, replacing one that differs only in its rights.
//
// Errors: those of Rule.Check; Quota.
func (t *Table) PutRule(r access.Rule) (*Table, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	next := t.copied()
	next.rules = slices.Clone(t.rules)
	if i := t.ruleLike(&r); i >= 0 {
		next.rules[i] = r
		return next, nil
	}
	if len(t.rules) >= access.MaxRules {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "rules", Actual: uint64(len(t.rules)) + 1, Limit: access.MaxRules, Setting: "rules"}
	}
	next.rules = append(next.rules, r)
	return next, nil
}

// DeleteRule returns a table without the rule that equals r apart from its rights.
//
// Errors: UnknownUser when there is none.
func (t *Table) DeleteRule(r access.Rule) (*Table, error) {
	i := t.ruleLike(&r)
	if i < 0 {
		return nil, &protocol.Error{Code: protocol.UnknownUser, Detail: "no such rule: " + r.String()}
	}
	next := t.copied()
	next.rules = slices.Delete(slices.Clone(t.rules), i, i+1)
	return next, nil
}

func (t *Table) ruleLike(r *access.Rule) int {
	return slices.IndexFunc(t.rules, func(o access.Rule) bool { return o.Same(r) })
}

// Creator returns the user who created a topic, if that was recorded for a quota, and otherwise "".
func (t *Table) Creator(topic string) string { return t.topics[topic] }

// Created counts the topics that a user created and that still exist.
func (t *Table) Created(user string, exists func(topic string) bool) (n int) {
	for topic, creator := range t.topics {
		if creator == user && exists(topic) {
			n++
		}
	}
	return n
}

// NoteTopic returns a table that records who created a topic, and drops the records of deleted topics.
func (t *Table) NoteTopic(topic, user string, exists func(topic string) bool) *Table {
	next := t.copied()
	next.topics = maps.Clone(t.topics)
	maps.DeleteFunc(next.topics, func(name, _ string) bool { return !exists(name) })
	next.topics[topic] = user
	return next
}

// ForgetTopic returns a table without the record of who created a topic.
func (t *Table) ForgetTopic(topic string) *Table {
	next := t.copied()
	next.topics = maps.Clone(t.topics)
	delete(next.topics, topic)
	return next
}

func unknownUser(name string) error {
	return &protocol.Error{Code: protocol.UnknownUser, Detail: "user " + name}
}

func errorsOf(list ...error) error {
	for _, err := range list {
		if err != nil {
			return err
		}
	}
	return nil
}

// internal reports whether a topic is covered only by rules that name its leading underscore.
func internal(topic string) bool { return strings.HasPrefix(topic, "_") }
