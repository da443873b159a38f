package auth

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Version is the format version that Encode writes.
const Version = 1

// The body is JSON:
//
//	{"secret":"<64 hex digits>",
//	 "users":[{"name":"app","roles":"producer","changed":0,"iterations":15000,"salt":"…","stored_key":"…","server_key":"…",
//	           "bytes":0,"messages":0,"connections":0,"topics":0,"tokens":[{"id":"k3x9","hash":"…","created":0,"expires":0}]}],
//	 "rules":[{"deny":false,"subject":0,"name":"app","resource":0,"match":1,"pattern":"orders.","rights":"read,describe"}],
//	 "topics":{"orders":"app"}}
type body struct {
	Secret string            `json:"secret"`
	Users  []userBody        `json:"users"`
	Rules  []ruleBody        `json:"rules"`
	Topics map[string]string `json:"topics,omitempty"`
}

type userBody struct {
	Name        string      `json:"name"`
	Roles       string      `json:"roles"`
	Changed     int64       `json:"changed"`
	Iterations  uint32      `json:"iterations,omitempty"`
	Salt        string      `json:"salt,omitempty"`
	StoredKey   string      `json:"stored_key,omitempty"`
	ServerKey   string      `json:"server_key,omitempty"`
	SHA512      keysBody    `json:"sha512,omitzero"` // from metadata level 6
	Bytes       uint64      `json:"bytes,omitempty"`
	Messages    uint64      `json:"messages,omitempty"`
	Connections uint32      `json:"connections,omitempty"`
	Topics      uint32      `json:"topics,omitempty"`
	Tokens      []tokenBody `json:"tokens,omitempty"`
}

type keysBody struct {
	Iterations uint32 `json:"iterations"`
	Salt       string `json:"salt"`
	StoredKey  string `json:"stored_key"`
	ServerKey  string `json:"server_key"`
}

func bodyOfKeys(k scram.Keys) keysBody {
	encode := func(s string) string { return hex.EncodeToString([]byte(s)) }
	return keysBody{k.Iterations, encode(k.Salt), encode(k.StoredKey), encode(k.ServerKey)}
}

// parseSHA512 decodes and checks the stored keys for SCRAM-SHA-512. A user without them gets the zero value.
func (b keysBody) parseSHA512() (scram.Keys, error) {
	if b == (keysBody{}) {
		return scram.Keys{}, nil
	}
	salt, badSalt := hex.DecodeString(b.Salt)
	stored, badStored := hex.DecodeString(b.StoredKey)
	server, badServer := hex.DecodeString(b.ServerKey)
	keys := scram.Keys{Mechanism: scram.Mechanism512, Iterations: b.Iterations, Salt: string(salt), StoredKey: string(stored), ServerKey: string(server)}
	return keys, cmp.Or(badSalt, badStored, badServer, keys.Check())
}

type tokenBody struct {
	ID      string `json:"id"`
	Hash    string `json:"hash"`
	Created int64  `json:"created"`
	Expires int64  `json:"expires,omitempty"`
}

type ruleBody struct {
	Deny     bool            `json:"deny,omitempty"`
	Subject  access.Subject  `json:"subject"`
	Name     string          `json:"name,omitempty"`
	Resource access.Resource `json:"resource"`
	Match    access.Match    `json:"match"`
	Pattern  string          `json:"pattern,omitempty"`
	Rights   string          `json:"rights"`
	Host     string          `json:"host,omitempty"` // from metadata level 7
}

// Encode returns the table in its stored form.
func (t *Table) Encode() ([]byte, error) {
	b := body{Secret: hex.EncodeToString(t.secret[:]), Users: []userBody{}, Rules: []ruleBody{}, Topics: maps.Collect(t.topics.all())}
	for _, u := range t.Users() {
		b.Users = append(b.Users, bodyOfUser(u))
	}
	for _, r := range t.rules {
		b.Rules = append(b.Rules, bodyOfRule(r))
	}
	return json.MarshalIndent(&b, "", " ")
}

func bodyOfUser(u *User) userBody {
	row := userBody{Name: u.Name, Roles: u.Roles.String(), Changed: u.Changed, Bytes: u.Quotas.Bytes, Messages: u.Quotas.Messages,
		Connections: u.Quotas.Connections, Topics: u.Quotas.Topics, SHA512: bodyOfKeys(u.sha512)}
	if v := u.Verifier; v != nil {
		row.Iterations, row.Salt, row.StoredKey, row.ServerKey = v.Iterations, hex.EncodeToString(v.Salt), hex.EncodeToString(v.StoredKey[:]), hex.EncodeToString(v.ServerKey[:])
	}
	for _, k := range u.Tokens {
		row.Tokens = append(row.Tokens, tokenBody{k.ID, hex.EncodeToString(k.Hash[:]), k.Created, k.Expires})
	}
	return row
}

func bodyOfRule(r access.Rule) ruleBody {
	return ruleBody{r.Deny, r.Subject, r.Name, r.Resource, r.Match, r.Pattern, r.Rights.String(), r.Host}
}

// Decode parses a table and the edits that follow it. Every row is validated like a request, so editing the file cannot
// bypass the checks. Unknown content is an error, so that a misspelling cannot grant access or drop a deny rule.
func Decode(text []byte) (*Table, error) {
	text, edits := SplitEdits(text)
	var b body
	if err := decodeStrictly(text, &b); err != nil {
		return nil, err
	}
	var secret [SecretSize]byte
	if err := unhex(secret[:], b.Secret); err != nil {
		return nil, fmt.Errorf("secret: %w", err)
	}
	t := New(secret)
	for i := range b.Users {
		if _, err := b.Users[i].addTo(t); err != nil {
			return nil, fmt.Errorf("user %q: %w", b.Users[i].Name, err)
		}
	}
	var err error
	if t.rules, err = parseRules(b.Rules); err != nil {
		return nil, err
	}
	for topic, creator := range b.Topics {
		t.topics.set(topic, creator)
	}
	return t.Edited(edits)
}

// parseRules converts stored rules and checks each as a request would be checked.
func parseRules(rows []ruleBody) (rules []access.Rule, err error) {
	for i, r := range rows {
		rights, err := access.ParseRights(r.Rights)
		if err != nil {
			return nil, fmt.Errorf("rule %d: %w", i, err)
		}
		rule := access.Rule{Deny: r.Deny, Subject: r.Subject, Name: r.Name, Resource: r.Resource, Match: r.Match, Pattern: r.Pattern, Rights: rights, Host: r.Host}
		if err := rule.Check(); err != nil {
			return nil, fmt.Errorf("rule %d: %w", i, err)
		}
		rules = append(rules, rule)
	}
	return rules, nil
}

// checkLimits refuses a decoded table that has more users or rules than a request could create.
func (t *Table) checkLimits() error {
	if len(t.rules) > access.MaxRules || t.users.len > access.MaxUsers {
		return fmt.Errorf("%d users and %d rules; the limits are %d and %d", t.users.len, len(t.rules), access.MaxUsers, access.MaxRules)
	}
	return nil
}

// addTo validates a stored user and its tokens, and adds it to a table that is still being built.
func (r *userBody) addTo(t *Table) (*User, error) {
	roles, err := access.ParseRoles(r.Roles)
	if err != nil {
		return nil, err
	}
	if err := access.ValidUser(r.Name); err != nil {
		return nil, err
	}
	if t.users.get(r.Name) != nil || len(r.Tokens) > access.MaxTokens {
		return nil, fmt.Errorf("is a duplicate, or has %d tokens", len(r.Tokens))
	}
	u := &User{Name: r.Name, Roles: roles, Changed: r.Changed, Quotas: access.Quotas{Bytes: r.Bytes, Messages: r.Messages, Connections: r.Connections, Topics: r.Topics}}
	// A user without SCRAM-SHA-256 keys has no salt.
	if r.Salt != "" {
		u.Verifier = &scram.Verifier{Iterations: r.Iterations}
		if u.Verifier.Salt, err = hex.DecodeString(r.Salt); err != nil {
			return nil, err
		}
		if err := cmp.Or(u.Verifier.Check(), unhex(u.Verifier.StoredKey[:], r.StoredKey), unhex(u.Verifier.ServerKey[:], r.ServerKey)); err != nil {
			return nil, err
		}
	}
	if u.sha512, err = r.SHA512.parseSHA512(); err != nil {
		return nil, err
	}
	for _, k := range r.Tokens {
		token := Token{ID: k.ID, Created: k.Created, Expires: k.Expires}
		if err := cmp.Or((&access.TokenPut{ID: k.ID}).Check(), unhex(token.Hash[:], k.Hash)); err != nil {
			return nil, err
		}
		if t.tokens.get(k.ID) != nil || slices.ContainsFunc(u.Tokens, func(own Token) bool { return own.ID == k.ID }) {
			return nil, fmt.Errorf("duplicate token %s", k.ID)
		}
		u.Tokens = append(u.Tokens, token)
	}
	t.setUser(r.Name, u)
	return u, nil
}

// unhex decodes text into dst, which it must fill exactly.
func unhex(dst []byte, text string) error {
	b, err := hex.DecodeString(text)
	if err == nil && len(b) != len(dst) {
		err = fmt.Errorf("%d bytes, want %d", len(b), len(dst))
	}
	copy(dst, b)
	return err
}

// decodeStrictly decodes one JSON value, and refuses unknown fields and trailing data.
func decodeStrictly(text []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("trailing data after the closing brace")
	}
	return nil
}
