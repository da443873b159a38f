package auth

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// anyOrigin among the origins of a topic stands for every topic.
const anyOrigin = "*"

// WithOrigins returns a table that knows whose dead letters each topic holds; "*" stands for any topic. The
// origins are the broker's and are not encoded. The caller does not change them afterwards.
func (t *Table) WithOrigins(origins map[string][]string) *Table {
	next := t.copied()
	next.origins = origins
	return next
}

// Denies reports whether a rule denies a right on a topic, directly or because the topic holds the dead letters of a
// denied one. A right that is merely not allowed does not count.
func (v *View) Denies(topic string, right protocol.Right) bool {
	if v == nil {
		return true
	}
	return !v.admin && (v.scopes[access.ResourceTopic].match(topic, false).deny | v.inherited(topic)).Has(right)
}

// MayDeadLetter reports whether the user may name target for the dead letters of source. The broker writes them
// and the user cannot forge their origin, so denies on other topics that share the target do not count.
func (v *View) MayDeadLetter(source, target string) bool {
	if v == nil {
		return false
	}
	s := &v.scopes[access.ResourceTopic]
	g := s.match(target, internal(target))
	// A target such as other.dlq is still denied by the rules on the topic from which its name derives.
	if target != source+protocol.DeadLetterSuffix {
		g.deny |= s.deniedByName(target)
	}
	return v.admin || (g.allow &^ g.deny).Has(protocol.RightWrite)
}

// matchTopic returns the rights that the roles and rules allow and deny on a topic. A pattern such as orders.* does not
// cover the topic orders, but by accident it matches the names of its copies, such as orders.dlq. On those, a pattern
// therefore gives a user who may not read the source only the rights that the user has there, unless it spells out the
// ending, as *.dlq does.
func (v *View) matchTopic(name string) grant {
	s := &v.scopes[access.ResourceTopic]
	g := s.match(name, internal(name))
	if len(s.patterns) == 0 {
		return g
	}
	source, isCopy := v.namedAfter(name)
	if !isCopy {
		return g
	}
	onSource := v.matchTopic(source).allow
	if onSource.Has(protocol.RightRead) {
		return g
	}
	intended := onSource | s.exact[name].allow
	ending := name[len(source):]
	for i := range s.patterns {
		if p := &s.patterns[i]; strings.Contains(p.text, ending) && p.covers(name) {
			intended |= p.allow
		}
	}
	g.allow &= intended
	return g
}

// namedAfter returns the source of a topic that holds the messages of another one, and whose name is that of the source
// with a dot and an ending.
func (v *View) namedAfter(topic string) (source string, found bool) {
	origins := v.origins[topic]
	for end := strings.LastIndexByte(topic, '.'); end > 0; end = strings.LastIndexByte(topic[:end], '.') {
		if slices.Contains(origins, topic[:end]) {
			return topic[:end], true
		}
	}
	return "", false
}

// inherited returns the rights that are denied on a topic because it holds the dead letters of another topic on which
// they are denied. Otherwise a user could read a denied topic's messages as dead letters.
func (v *View) inherited(topic string) (deny access.Rights) {
	s := &v.scopes[access.ResourceTopic]
	if s.denied == 0 {
		return 0
	}
	if source, ok := strings.CutSuffix(topic, protocol.DeadLetterSuffix); ok {
		deny = s.deniedByName(source)
	}
	for _, origin := range v.origins[topic] {
		// anyOrigin means that the sources are not listed, so a denial on any topic applies.
		if origin == anyOrigin {
			return s.denied
		}
		deny |= s.deniedByName(origin)
	}
	return deny
}

// deniedByName returns the rights that rules deny on a topic, or on any topic of which its name makes it the
// dead-letter topic. For T.dlq.dlq, those are T.dlq and T.
func (s *scope) deniedByName(topic string) (deny access.Rights) {
	for more := true; more; topic, more = strings.CutSuffix(topic, protocol.DeadLetterSuffix) {
		deny |= s.match(topic, false).deny
	}
	return deny
}

// inheritedRule returns the first rule that denies a right on a topic indirectly, by denying it on a topic whose dead
// letters this one holds. It finds the rule by evaluating each deny rule alone, and returns nil if there is none.
func (v *View) inheritedRule(topic string, right protocol.Right) *access.Rule {
	for i := range v.rules {
		if r := &v.rules[i]; r.Deny && r.Resource == access.ResourceTopic {
			only := View{origins: v.origins}
			only.scopes[access.ResourceTopic].add(r)
			if only.inherited(topic).Has(right) {
				return r
			}
		}
	}
	return nil
}

// Anonymous returns the view of an unauthenticated client: the rules for everyone.
func (t *Table) Anonymous() *View { return t.viewOf(&User{}) }
