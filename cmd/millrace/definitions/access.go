package definitions

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol/access"
)

// The keys of a user. A principal, a role and everyone have only the first two.
const (
	keyAllow       = "allow"
	keyDeny        = "deny"
	keyRoles       = "roles"
	keyBytes       = "quota_bytes"
	keyMessages    = "quota_messages"
	keyConnections = "quota_connections"
	keyTopics      = "quota_topics"
)

func quotaKeys() []string { return []string{keyBytes, keyMessages, keyConnections, keyTopics} }

// subject is a section [user NAME], [principal NAME], [role NAME] or [everyone].
type subject struct {
	*section
	who    access.Rule   // only Subject and Name
	rules  []access.Rule // one for each ruleID
	roles  access.Roles
	quotas map[string]uint64 // those that the section names
}

func whoOf(r *access.Rule) access.Rule { return access.Rule{Subject: r.Subject, Name: r.Name} }

// ruleID returns what the rules have in common whose rights add up. Kafka's operations and native rights do not.
func ruleID(r access.Rule) access.Rule {
	r.Rights &= access.KafkaACL
	return r
}

func (s *Set) readSubject(sec *section, found *problems) {
	d := &subject{section: sec, quotas: map[string]uint64{}}
	keys := []string{keyAllow, keyDeny}
	switch sec.kind {
	case kindUser:
		d.who = access.Rule{Subject: access.SubjectUser, Name: sec.names[0]}
		keys = append(append(keys, keyRoles), quotaKeys()...)
	case kindPrincipal:
		d.who = access.Rule{Subject: access.SubjectUser, Name: sec.names[0]}
	case kindRole:
		d.who = access.Rule{Subject: access.SubjectRole, Name: sec.names[0]}
	default:
		d.who = access.Rule{Subject: access.SubjectEveryone}
	}
	if d.who.Subject == access.SubjectUser && s.declares(kindUser, d.who.Name) && s.declares(kindPrincipal, d.who.Name) {
		found.add(sec.at, fmt.Errorf("%s is declared both as a user and as a principal", quoteWord(d.who.Name)))
	}
	// Any rule with a valid resource checks the name.
	probe := d.who
	probe.Match, probe.Rights = access.MatchPrefix, access.AllRights
	if err := probe.Check(); err != nil {
		found.add(sec.at, plain(err))
		return
	}
	sec.readEntries(keys, found, func(e entry) (err error) {
		switch e.key {
		case keyAllow, keyDeny:
			err = d.readRule(e)
		case keyRoles:
			d.roles, err = access.ParseRoles(parse.Word(e.value))
		default:
			err = d.readQuota(e)
		}
		return plain(err)
	})
	s.subjects = append(s.subjects, d)
}

func (d *subject) readQuota(e entry) error {
	read := parse.Count
	if e.key == keyBytes {
		read = parse.Size
	}
	n, err := read(e.value)
	if err != nil {
		return fmt.Errorf("%s = %q: %w", e.key, e.value, err)
	}
	if n > math.MaxUint32 && (e.key == keyConnections || e.key == keyTopics) {
		return fmt.Errorf("%s must be less than 2^32", e.key)
	}
	d.quotas[e.key] = uint64(n)
	return nil
}

// readRule reads RIGHTS RESOURCE [host=ADDRESS] [match=KIND]. Lines for the same resource add up.
func (d *subject) readRule(e entry) error {
	words, _, err := splitWords(e.value, "")
	if len(words) == 1 { // the whole value may be quoted
		words, _, err = splitWords(words[0], "")
	}
	if err != nil {
		return err
	}
	// Join a list of rights that has spaces around its commas.
	for len(words) > 1 && (strings.HasSuffix(words[0], ",") || strings.HasPrefix(words[1], ",")) {
		words = slices.Replace(words, 0, 2, words[0]+words[1])
	}
	if len(words) < 2 {
		return fmt.Errorf("expected rights and a resource, as in %s = read,describe topic:orders", e.key)
	}
	r := d.who
	r.Deny = e.key == keyDeny
	if r.Rights, err = access.ParseRights(parse.Word(words[0])); err != nil {
		return err
	}
	if err := access.ParseResource(&r, words[1]); err != nil {
		return err
	}
	for _, option := range words[2:] {
		name, value, _ := strings.Cut(option, "=")
		switch {
		case name == "host" && value != "" && r.Host == "":
			r.Host = value
		case name == keyMatch && access.SetMatch(&r, words[1], value):
		default:
			return fmt.Errorf("unexpected %.60q; a rule has one resource, and may end with host=ADDRESS and match=exact, prefix or glob", option)
		}
	}
	if err := r.Check(); err != nil {
		return err
	}
	if i := slices.IndexFunc(d.rules, func(other access.Rule) bool { return ruleID(other) == ruleID(r) }); i >= 0 {
		d.rules[i].Rights |= r.Rights
	} else {
		d.rules = append(d.rules, r)
	}
	return nil
}

// ruleEntry writes a rule as readRule reads it.
func ruleEntry(r *access.Rule) entry {
	resource := access.ResourceText(r)
	e := entry{key: keyAllow, value: r.Rights.String() + " " + quoteWord(resource)}
	if r.Deny {
		e.key = keyDeny
	}
	if r.Host != "" {
		e.value += " host=" + r.Host
	}
	var inferred access.Rule
	if access.ParseResource(&inferred, resource) != nil || inferred.Match != r.Match {
		e.value += " match=" + r.Match.String()
	}
	return e
}

func quotasByKey(q access.Quotas) map[string]uint64 {
	return map[string]uint64{keyBytes: q.Bytes, keyMessages: q.Messages, keyConnections: uint64(q.Connections), keyTopics: uint64(q.Topics)}
}

func quotaText(key string, value uint64) string {
	if key == keyBytes {
		return config.FormatSize(int64(min(value, math.MaxInt64)))
	}
	return strconv.FormatUint(value, 10)
}

// accessState is a broker's users and rules.
type accessState struct {
	users map[string]*access.UserInfo
	rules map[access.Rule][]access.Rule // by whoOf
	list  []access.Rule
}

func readAccess(ctx context.Context, cl *client.Client) (*accessState, error) {
	state := &accessState{users: map[string]*access.UserInfo{}, rules: map[access.Rule][]access.Rule{}}
	for u, err := range cl.Users(ctx) {
		if err != nil {
			return nil, err
		}
		state.users[u.Name] = &u
	}
	for r, err := range cl.Rules(ctx) {
		if err != nil {
			return nil, err
		}
		state.rules[whoOf(&r)] = append(state.rules[whoOf(&r)], r)
		state.list = append(state.list, r)
	}
	return state, nil
}

// table returns the users and rules in the broker's own form, without credentials.
func (a *accessState) table() (*auth.Table, error) {
	table := auth.New([auth.SecretSize]byte{}).WithRules(a.list)
	for name, u := range a.users {
		var err error
		put := access.UserPut{What: access.UserNew | access.UserRoles, Roles: u.Roles}
		if table, _, err = table.PutUser(name, &put, 0); err != nil {
			return nil, err
		}
	}
	return table, nil
}

// adminUsableUntil returns when the last credential expires of those who have the role admin in a later table.
func (a *accessState) adminUsableUntil(table *auth.Table) (until int64) {
	for admin := range table.AdminUsers() {
		if u := a.users[admin.Name]; u != nil {
			until = max(until, u.UsableUntil())
		}
	}
	return until
}

// nameOf returns the name of the user who runs apply, or "" if that is not known.
func (a *accessState) nameOf(caller Caller) string {
	for name, u := range a.users {
		if caller.is(u) {
			return name
		}
	}
	return ""
}
