package accesswire

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/safetext"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file reads and writes access rules in the syntax of millrace acl, for its output and for hints.

// ParseWho parses a subject. The prefix user:, or Kafka's User:, makes the rest a user name whatever it looks like.
func ParseWho(who string) (subject access.Subject, name string) {
	kind, rest, hasKind := strings.Cut(who, ":")
	switch {
	case who == "everyone":
		return access.SubjectEveryone, ""
	case hasKind && kind == "role":
		return access.SubjectRole, rest
	case hasKind && (kind == "user" || kind == "User"):
		return access.SubjectUser, rest
	}
	return access.SubjectUser, who
}

// WhoText returns a rule's subject as ParseWho reads it. A user whose name would be read as something else, such as
// "everyone", gets the prefix user:.
func WhoText(r *access.Rule) string {
	switch r.Subject {
	case access.SubjectRole:
		return "role:" + r.Name
	case access.SubjectEveryone:
		return "everyone"
	}
	if _, name := ParseWho(r.Name); name != r.Name {
		return "user:" + r.Name
	}
	return r.Name
}

// ParseResource sets the resource of a new rule from a text such as topic:orders. A name with a single trailing * becomes
// a prefix, and one with other wildcards a glob.
func ParseResource(r *access.Rule, what string) error {
	if what == "cluster" {
		r.Resource = access.ResourceCluster
		return nil
	}
	kind, name, ok := strings.Cut(what, ":")
	switch {
	case ok && kind == "topic" && name != "":
	case ok && kind == "group" && name != "":
		r.Resource = access.ResourceGroup
	case ok && kind == "transaction" && name != "":
		r.Resource = access.ResourceTransaction
	case ok && kind == "certificate" && name != "":
		r.Resource = access.ResourceCertificate
	default:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("resource %q", what), Hint: "write topic:NAME, group:NAME, transaction:ID, certificate:USER or cluster"}
	}
	r.Pattern = name
	switch at := strings.IndexAny(name, "*?"); {
	case at < 0:
	case at == len(name)-1 && name[at] == '*':
		r.Match, r.Pattern = access.MatchPrefix, name[:at]
	default:
		r.Match = access.MatchGlob
	}
	return nil
}

// SetMatch overrides the kind of pattern that ParseResource has inferred from resource. It reports whether kind is exact,
// prefix or glob.
func SetMatch(r *access.Rule, resource, kind string) bool {
	_, name, _ := strings.Cut(resource, ":")
	switch kind {
	case "exact":
		r.Match, r.Pattern = access.MatchExact, name
	case "prefix":
		r.Match, r.Pattern = access.MatchPrefix, strings.TrimSuffix(name, "*")
	case "glob":
		r.Match, r.Pattern = access.MatchGlob, name
	default:
		return false
	}
	return true
}

// ResourceText returns a rule's resource and pattern, such as topic:orders.*.
func ResourceText(r *access.Rule) string {
	switch {
	case r.Resource == access.ResourceCluster:
		return r.Resource.String()
	case r.Match == access.MatchPrefix:
		return r.Resource.String() + ":" + r.Pattern + "*"
	}
	return r.Resource.String() + ":" + r.Pattern
}

// IsAmbiguous reports whether ResourceText alone would be read as another pattern, because a * or ? in it is no wildcard.
func IsAmbiguous(r *access.Rule) bool {
	return r.Match != access.MatchGlob && strings.ContainsAny(r.Pattern, "*?")
}

// RuleCommand returns the command acl add or acl check for a rule, quoted for a shell.
func RuleCommand(verb string, r *access.Rule) string {
	return RuleCommandFor(verb, r.Rights.String(), r)
}

// RuleCommandFor is RuleCommand with a text in place of the rule's rights.
func RuleCommandFor(verb, rights string, r *access.Rule) string {
	who := WhoText(r)
	if strings.HasPrefix(who, "-") { // it would be taken for a flag
		who = "user:" + who
	}
	words := []string{"millrace", "acl", verb, safetext.ShellWord(who), rights, safetext.ShellWord(ResourceText(r))}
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
