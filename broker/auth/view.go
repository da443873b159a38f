package auth

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// grant is the rights that the rules for one name or pattern allow and deny.
type grant struct{ allow, deny access.Rights }

// pattern is a grant for many names.
type pattern struct {
	text  string
	match access.Match
	grant
}

// scope is what a user may do with one kind of resource.
type scope struct {
	role     access.Rights // of the roles
	exact    map[string]grant
	patterns []pattern
	some     access.Rights // allowed on at least one name, ignoring denials
	denied   access.Rights // on at least one name
}

// View is one user's rights, extracted from a table.
//
// Ownership: immutable, safe for concurrent use. Bounds: a check looks up one name and compares it with each of the
// user's patterns. For a user with a deny rule it also checks each origin of a dead-letter topic.
type View struct {
	// User is the user that the view belongs to.
	User *User

	admin   bool
	origins map[string][]string // of the table
	scopes  [resources]scope
	rules   []access.Rule // from which it was built
	hosts   *hostViews    // nil if no rule of the user has a host

	operations *View // has Kafka's operations in place of rights; see Operations
	acls       *aclView
}

// resources is the number of kinds of resource.
const resources = access.ResourceCertificate + 1

// roleRights is the table of what roles give.
var roleRights = []struct {
	role   access.Roles
	rights [resources]access.Rights
}{
	{access.RoleProducer, [resources]access.Rights{
		access.ResourceTopic:       access.RightsOf(protocol.RightWrite, protocol.RightCreate, protocol.RightDescribe),
		access.ResourceTransaction: access.RightsOf(protocol.RightWrite, protocol.RightDescribe),
	}},
	{access.RoleConsumer, [resources]access.Rights{
		access.ResourceTopic: access.RightsOf(protocol.RightRead, protocol.RightDescribe),
		access.ResourceGroup: access.RightsOf(protocol.RightRead, protocol.RightCreate, protocol.RightDelete, protocol.RightDescribe),
	}},
	{access.RoleReadOnly, [resources]access.Rights{
		access.ResourceTopic:       access.RightsOf(protocol.RightRead, protocol.RightDescribe),
		access.ResourceGroup:       access.RightsOf(protocol.RightDescribe),
		access.ResourceCluster:     access.RightsOf(protocol.RightDescribe),
		access.ResourceTransaction: access.RightsOf(protocol.RightDescribe),
	}},
}

// View returns a user's rights, or nil for an unknown user. See From for rules with a host.
func (t *Table) View(name string) *View {
	u := t.users.get(name)
	if u == nil {
		return nil
	}
	return t.cachedView(u)
}

func (t *Table) viewOf(u *User) *View { return viewWith(u, t.origins, t.rulesOf(u)) }

// newView computes a user's rights from its roles and from rules, which must all concern that user. origins says whose
// dead letters each topic holds, because denials extend to those. For a user with Kafka ACLs, it also computes the
// rights in terms of Kafka's operations.
func newView(u *User, origins map[string][]string, rules []access.Rule) *View {
	v := &View{User: u, origins: origins, rules: rules, admin: u.Roles&access.RoleAdmin != 0}
	for _, row := range roleRights {
		if u.Roles&row.role == 0 {
			continue
		}
		for i := range v.scopes {
			v.scopes[i].role |= row.rights[i]
			v.scopes[i].some |= row.rights[i]
		}
	}
	v.addACLs(rules)
	hasACLs := false
	for i := range rules {
		r := &rules[i]
		v.scopes[r.Resource].add(r)
		hasACLs = hasACLs || access.IsACL(r.Rights)
	}
	if hasACLs && !v.admin {
		v.addOperations(rules)
	}
	return v
}

// concerns reports whether a rule concerns a user.
func concerns(r *access.Rule, u *User) bool {
	switch r.Subject {
	case access.SubjectEveryone:
		return true
	case access.SubjectUser:
		return r.Name == u.Name
	case access.SubjectRole:
		role, err := access.ParseRoles(r.Name)
		return err == nil && u.Roles&role != 0
	}
	return false
}

func (s *scope) add(r *access.Rule) { s.addAs(r, access.RightsOfACL(r)) }

// addAs adds the rule r to the scope, as allowing or denying rights in place of its own. That lets one rule be
// evaluated both as millrace's rights and as Kafka's operations. Rules for one exact name are merged, and patterns are
// kept in a list.
func (s *scope) addAs(r *access.Rule, rights access.Rights) {
	g := grant{allow: rights}
	if r.Deny {
		g = grant{deny: rights}
	}
	s.some |= g.allow
	s.denied |= g.deny
	if r.Match == access.MatchExact {
		if s.exact == nil {
			s.exact = make(map[string]grant)
		}
		old := s.exact[r.Pattern]
		s.exact[r.Pattern] = grant{old.allow | g.allow, old.deny | g.deny}
		return
	}
	s.patterns = append(s.patterns, pattern{r.Pattern, r.Match, g})
	// In Kafka, an ACL for all topics also covers those that start with an underscore, which a plain pattern does not.
	if access.IsACL(r.Rights) && access.AllowsEveryTopic(r) {
		s.patterns = append(s.patterns, pattern{"_", access.MatchPrefix, g})
	}
}

// Rights returns what the user may do with a resource; the name of the cluster is empty. A nil view
// may do nothing. What is denied on a topic is denied on the topics that hold its dead letters; see also matchTopic.
func (v *View) Rights(resource access.Resource, name string) access.Rights {
	if v == nil || int(resource) >= len(v.scopes) {
		return 0
	}
	if v.admin {
		return access.AllRights
	}
	if resource != access.ResourceTopic {
		g := v.scopes[resource].match(name, false)
		return g.allow &^ g.deny
	}
	g := v.matchTopic(name)
	return g.allow &^ (g.deny | v.inherited(name))
}

// match returns the rights that the roles and rules allow and deny on a name. hidden marks an internal topic. Roles
// allow nothing on it, and a pattern allows something only if it is a prefix that includes the underscore. The topic of
// group configs needs an exact rule, because it holds data of all users.
func (s *scope) match(name string, hidden bool) grant {
	allow, deny := s.role, access.Rights(0)
	if hidden {
		allow = 0
	}
	if len(s.exact) > 0 {
		g := s.exact[name]
		allow, deny = allow|g.allow, deny|g.deny
	}
	for i := range s.patterns {
		p := &s.patterns[i]
		if p.covers(name) {
			deny |= p.deny
			// On an internal topic, a pattern allows only if it is an internal prefix, and never on the topic of group
			// configs.
			if !hidden || p.match == access.MatchPrefix && internal(p.text) && name != kafkawire.ConfigTopic {
				allow |= p.allow
			}
		}
	}
	return grant{allow, deny}
}

// Allows reports whether the user has one right.
func (v *View) Allows(resource access.Resource, name string, right protocol.Right) bool {
	return v.Rights(resource, name).Has(right)
}

// Some reports whether a role or allow rule gives the user a right on any resource of a kind. The user's listing may
// still be empty.
func (v *View) Some(resource access.Resource, right protocol.Right) bool {
	return v != nil && (v.admin || v.scopes[resource].some.Has(right))
}

// covers reports whether the pattern, which is a prefix or a glob, matches a name.
func (p *pattern) covers(name string) bool {
	if p.match == access.MatchPrefix {
		return strings.HasPrefix(name, p.text)
	}
	return matchGlob(p.text, name)
}

// matchGlob reports whether a name matches a pattern in which * stands for any text and ? for one byte. After a
// mismatch it returns to the last * (star), and lets it match one more byte of the name (mark).
func matchGlob(pattern, name string) bool {
	p, n, star, mark := 0, 0, -1, 0
	for n < len(name) {
		switch {
		case p < len(pattern) && pattern[p] == '*':
			star, mark = p, n
			p++
		case p < len(pattern) && (pattern[p] == '?' || pattern[p] == name[n]):
			p, n = p+1, n+1
		case star >= 0:
			mark++
			p, n = star+1, mark
		default:
			return false
		}
	}
	for p < len(pattern) && pattern[p] == '*' {
		p++
	}
	return p == len(pattern)
}
