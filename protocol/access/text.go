package access

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file reads and writes access rules in the syntax of millrace acl, for its output and for hints.

// ParseWho parses a subject. The prefix user:, or Kafka's User:, makes the rest a user name whatever it looks like.
func ParseWho(who string) (subject Subject, name string) {
	kind, rest, hasKind := strings.Cut(who, ":")
	switch {
	case who == "everyone":
		return SubjectEveryone, ""
	case hasKind && kind == "role":
		return SubjectRole, rest
	case hasKind && (kind == "user" || kind == "User"):
		return SubjectUser, rest
	}
	return SubjectUser, who
}

// WhoText returns a rule's subject as ParseWho reads it. A user whose name would be read as something else, such as
// "everyone", gets the prefix user:.
func WhoText(r *Rule) string {
	switch r.Subject {
	case SubjectRole:
		return "role:" + r.Name
	case SubjectEveryone:
		return "everyone"
	}
	if _, name := ParseWho(r.Name); name != r.Name {
		return "user:" + r.Name
	}
	return r.Name
}

// ParseResource sets the resource of a new rule from a text such as topic:orders. A name with a single trailing * becomes
// a prefix, and one with other wildcards a glob.
func ParseResource(r *Rule, what string) error {
	if what == "cluster" {
		r.Resource = ResourceCluster
		return nil
	}
	kind, name, ok := strings.Cut(what, ":")
	switch {
	case ok && kind == "topic" && name != "":
	case ok && kind == "group" && name != "":
		r.Resource = ResourceGroup
	case ok && kind == "transaction" && name != "":
		r.Resource = ResourceTransaction
	case ok && kind == "certificate" && name != "":
		r.Resource = ResourceCertificate
	default:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("resource %q", what), Hint: "write topic:NAME, group:NAME, transaction:ID, certificate:USER or cluster"}
	}
	r.Pattern = name
	switch at := strings.IndexAny(name, "*?"); {
	case at < 0:
	case at == len(name)-1 && name[at] == '*':
		r.Match, r.Pattern = MatchPrefix, name[:at]
	default:
		r.Match = MatchGlob
	}
	return nil
}

// SetMatch overrides the kind of pattern that ParseResource has inferred from resource. It reports whether kind is exact,
// prefix or glob.
func SetMatch(r *Rule, resource, kind string) bool {
	_, name, _ := strings.Cut(resource, ":")
	switch kind {
	case "exact":
		r.Match, r.Pattern = MatchExact, name
	case "prefix":
		r.Match, r.Pattern = MatchPrefix, strings.TrimSuffix(name, "*")
	case "glob":
		r.Match, r.Pattern = MatchGlob, name
	default:
		return false
	}
	return true
}

// ResourceText returns a rule's resource and pattern, such as topic:orders.*.
func ResourceText(r *Rule) string {
	switch {
	case r.Resource == ResourceCluster:
		return r.Resource.String()
	case r.Match == MatchPrefix:
		return r.Resource.String() + ":" + r.Pattern + "*"
	}
	return r.Resource.String() + ":" + r.Pattern
}

// IsAmbiguous reports whether ResourceText alone would be read as another pattern, because a * or ? in it is no wildcard.
func IsAmbiguous(r *Rule) bool {
	return r.Match != MatchGlob && strings.ContainsAny(r.Pattern, "*?")
}

// RuleCommand returns the command acl add or acl check for a rule, quoted for a shell.
func RuleCommand(verb string, r *Rule) string {
	return RuleCommandFor(verb, r.Rights.String(), r)
}

// RuleCommandFor is RuleCommand with a text in place of the rule's rights.
func RuleCommandFor(verb, rights string, r *Rule) string {
	who := WhoText(r)
	if strings.HasPrefix(who, "-") { // it would be taken for a flag
		who = "user:" + who
	}
	words := []string{"millrace", "acl", verb, display.ShellWord(who), rights, display.ShellWord(ResourceText(r))}
	if IsAmbiguous(r) {
		words = append(words, "--match", r.Match.String())
	}
	if r.Host != "" {
		words = append(words, "--host", r.Host)
	}
	if r.Deny {
		words = append(words, "--deny")
	}
	return strings.Join(words, " ")
}
