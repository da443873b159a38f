package auth

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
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
	Verifier *scram.Verifier // for SCRAM-SHA-256; nil = none
	Quotas   access.Quotas
	Changed  int64 // ns since 1970
	Tokens   []Token

	sha512 scram.Keys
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
	users  cowMap[*User]
	tokens cowMap[*User] // by id of the token
	rules  []access.Rule
	topics cowMap[string]

	adminUsers cowMap[*User] // every change checks them, and must not scan all users for that

	iterations    iterationCounts
	iterations512 iterationCounts
	onlySHA512    int // users whose password has no keys for SCRAM-SHA-256
	admins        int

	origins map[string][]string // by topic: whose dead letters it holds
	cache   *viewCache
}

// New returns an empty table. The secret must be random and is stored with the table. It makes the responses for
// unknown users unpredictable.
func New(secret [SecretSize]byte) *Table {
	return &Table{secret: secret, cache: new(viewCache)}
}

// Users returns all users by name.
func (t *Table) Users() []*User {
	list := make([]*User, 0, t.users.len)
	for _, u := range t.users.all() {
		list = append(list, u)
	}
	slices.SortFunc(list, func(a, b *User) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// Len counts the users.
func (t *Table) Len() int { return t.users.len }

// User returns the user with that name, or nil.
func (t *Table) User(name string) *User { return t.users.get(name) }

// Rules returns the rules, the oldest first. The caller does not change them.
func (t *Table) Rules() []access.Rule { return t.rules }

// Admins counts the admins that have a password or a token. A table without one can be changed only by writing its
// file.
func (t *Table) Admins() (n int) { return t.admins }

// Info describes the user, without secrets.
func (u *User) Info() access.UserInfo {
	info := access.UserInfo{Name: u.Name, Roles: u.Roles, Password: u.hasPassword(), Quotas: u.Quotas, Changed: uint64(u.Changed)}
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
	u := t.users.get(name)
	if u == nil || u.Verifier == nil {
		return fake, false
	}
	return *u.Verifier, true
}

// fake returns a made-up verifier for a name. It is derived from the table's secret, so it is stable and cannot be told
// from a real one.
func (t *Table) fake(name string) scram.Verifier {
	derive := func(what string) (out [sha256.Size]byte) {
		m := hmac.New(sha256.New, t.secret[:])
		m.Write([]byte(what))
		m.Write([]byte(name))
		m.Sum(out[:0])
		return out
	}
	salt := derive("salt ")
	return scram.Verifier{Salt: salt[:scram.SaltSize], Iterations: t.iterations.pick(salt[scram.SaltSize:]), StoredKey: derive("stored "), ServerKey: derive("server ")}
}

// copied returns a shallow copy with an empty cache, from which a changed table is built. Its fields may be replaced,
// and its copy-on-write maps changed.
func (t *Table) copied() *Table {
	next := *t
	next.cache = new(viewCache)
	return &next
}

// withUser returns a table in which a user is replaced, or removed if u is nil.
func (t *Table) withUser(name string, u *User) *Table {
	next := t.copied()
	next.setUser(name, u)
	return next
}

// setUser replaces a user, or removes it if u is nil, in a table that is still being built. It keeps the index of
// tokens and the totals up to date.
func (t *Table) setUser(name string, u *User) {
	if old := t.users.get(name); old != nil {
		t.count(old, -1)
		for _, k := range old.Tokens {
			t.tokens.set(k.ID, nil)
		}
	}
	t.users.set(name, u)
	if u != nil && u.Roles&access.RoleAdmin != 0 {
		t.adminUsers.set(name, u)
	} else if t.adminUsers.get(name) != nil {
		t.adminUsers.set(name, nil)
	}
	if u != nil {
		t.count(u, 1)
		for _, k := range u.Tokens {
			t.tokens.set(k.ID, u)
		}
	}
}

// count updates the table's totals when a user is added (delta 1) or removed (delta -1). They are the number of admins
// that can log in, and the statistics of passwords from which the answers for unknown users are made up.
func (t *Table) count(u *User, delta int) {
	if u.Roles&access.RoleAdmin != 0 && (u.hasPassword() || len(u.Tokens) > 0) {
		t.admins += delta
	}
	if u.Verifier != nil {
		t.iterations = t.iterations.with(u.Verifier.Iterations, delta)
	}
	if u.sha512.Salt != "" {
		t.iterations512 = t.iterations512.with(u.sha512.Iterations, delta)
	}
	if u.hasPassword() && u.Verifier == nil {
		t.onlySHA512 += delta
	}
}

// PutUser returns a table with the user created or changed, and the user.
//
// Errors: BadName, Exists, UnknownUser, Unsupported, BadRequest; Quota when there are too many users.
func (t *Table) PutUser(name string, m *access.UserPut, now int64) (*Table, *User, error) {
	if err := cmp.Or(access.ValidUser(name), m.Check()); err != nil {
		return nil, nil, err
	}
	old := t.users.get(name)
	switch isNew := m.What&access.UserNew != 0; {
	case isNew && old != nil:
		return nil, nil, &protocol.Error{Code: protocol.Exists, Detail: "user " + name}
	case !isNew && old == nil:
		return nil, nil, unknownUser(name)
	case isNew && t.users.len >= access.MaxUsers:
		return nil, nil, &protocol.Error{Code: protocol.Quota, Detail: "users", Actual: uint64(t.users.len) + 1, Limit: access.MaxUsers, Setting: "users"}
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
		// The SHA-512 keys belong to the old password, so they are removed.
		u.sha512 = scram.Keys{}
	}
	return t.withUser(name, &u), &u, nil
}

// verifierOf returns the checked SCRAM-SHA-256 keys of a request that sets a password. It returns nil if the request
// has no keys, which removes the password.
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

// DeleteUser returns a table without the user and the allow rules that name it, so that a later user of that name
// inherits no right. Deny rules stay, because that user would otherwise gain what its roles allow.
//
// Errors: UnknownUser.
func (t *Table) DeleteUser(name string) (*Table, error) {
	if t.users.get(name) == nil {
		return nil, unknownUser(name)
	}
	next := t.withUser(name, nil)
	next.rules = slices.DeleteFunc(slices.Clone(t.rules), func(r access.Rule) bool {
		isSubject := r.Subject == access.SubjectUser && r.Name == name
		logsItIn := r.Resource == access.ResourceCertificate && r.Match == access.MatchExact && r.Pattern == name
		return !r.Deny && (isSubject || logsItIn)
	})
	return next, nil
}

// PutToken returns a table in which the user's token is added or revoked.
//
// Errors: UnknownUser for an unknown user, or an unknown token to revoke; Exists for an id that is in use;
// BadRequest; Quota.
func (t *Table) PutToken(name string, m *access.TokenPut, now int64) (*Table, error) {
	if err := m.Check(); err != nil {
		return nil, err
	}
	u := t.users.get(name)
	if u == nil {
		return nil, unknownUser(name)
	}
	changed := *u
	changed.Changed = now
	// A request without a hash revokes the token. holder is the user who has that token id now, or nil.
	holder := t.tokens.get(m.ID)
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
	return t.withUser(name, &changed), nil
}

// PutRule returns a table with the rule, replacing those that differ only in their rights.
//
// Errors: those of Rule.Check; Quota beyond access.MaxRules.
func (t *Table) PutRule(r access.Rule) (*Table, error) { return t.changeRule(access.Replace, r) }

// DeleteRule returns a table without the rules that equal r apart from their rights.
//
// Errors: UnknownUser when there is none.
func (t *Table) DeleteRule(r access.Rule) (*Table, error) { return t.changeRule(access.Delete, r) }

// changeRule returns a table in which one action is applied to the rules.
func (t *Table) changeRule(action access.Action, r access.Rule) (*Table, error) {
	rules, err := access.ApplyEdits(t.rules, action, []access.Rule{r})
	if err != nil {
		return nil, err
	}
	return t.WithRules(rules), nil
}

// WithRules returns a table with other rules. The caller has checked them, and does not change them afterwards.
func (t *Table) WithRules(rules []access.Rule) *Table {
	next := t.copied()
	next.rules = rules
	return next
}

// Creator returns the user who created a topic, if that was recorded for a quota, and otherwise "".
func (t *Table) Creator(topic string) string { return t.topics.get(topic) }

// Created counts the topics that a user created and that still exist.
func (t *Table) Created(user string, exists func(topic string) bool) (n int) {
	for topic, creator := range t.topics.all() {
		if creator == user && exists(topic) {
			n++
		}
	}
	return n
}

// NoteTopic returns a table that records who created a topic, and drops the records of deleted topics.
func (t *Table) NoteTopic(topic, user string, exists func(topic string) bool) *Table {
	next := t.copied()
	for name := range t.topics.all() {
		if !exists(name) {
			next.topics.set(name, "")
		}
	}
	next.topics.set(topic, user)
	return next
}

// ForgetTopic returns a table without the record of who created a topic.
func (t *Table) ForgetTopic(topic string) *Table {
	next := t.copied()
	next.topics.set(topic, "")
	return next
}

func unknownUser(name string) error {
	return &protocol.Error{Code: protocol.UnknownUser, Detail: "user " + name}
}

// internal reports whether a topic is covered only by rules that name its leading underscore.
func internal(topic string) bool { return strings.HasPrefix(topic, "_") }
