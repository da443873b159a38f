package access

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// anyHost is the host of a rule that has none.
const anyHost = "*"

// ruleTarget has the flags that complete WHO and RESOURCE.
type ruleTarget struct{ host, match string }

func targetFlags(fs *flag.FlagSet, hostHelp string) *ruleTarget {
	var t ruleTarget
	fs.StringVar(&t.host, "host", anyHost, hostHelp)
	fs.StringVar(&t.match, "match", "", "the `KIND` of pattern: exact (no wildcards), prefix (only the final * is one) or glob")
	return &t
}

// rule returns a rule for a principal and a resource, without rights. It applies --host, and --match, which overrides
// what ruleOf infers from the wildcards.
func (t *ruleTarget) rule(who, resource string) (access.Rule, error) {
	r, err := ruleOf(who, resource)
	if err != nil {
		return r, err
	}
	if t.host != anyHost {
		r.Host = t.host
		if !netutil.HostRange(t.host).IsValid() {
			return r, cli.Usagef("--host %q is not an IP address or a range such as 10.0.0.0/8", t.host)
		}
	}
	if t.match != "" && !access.SetMatch(&r, resource, t.match) {
		return r, cli.Usagef("--match is exact, prefix or glob, not %q", t.match)
	}
	return r, nil
}

// listedAs returns the stored rules that acl ls shows with the same effect, subject and resource as r. There can be
// several, which differ in their host or their kind of match. acl add and acl rm use them to find the rule that the
// user means, and to say what else remains.
func listedAs(ctx context.Context, b accessStore, r *access.Rule) (similar []access.Rule, _ error) {
	for stored, err := range b.Rules(ctx) {
		if err != nil {
			return nil, err
		}
		if stored.Deny == r.Deny && access.WhoText(&stored) == access.WhoText(r) && access.ResourceText(&stored) == access.ResourceText(r) {
			similar = append(similar, stored)
		}
	}
	return similar, nil
}

// resolveMatch chooses the kind of match for acl rm without --match. r was parsed with * and ? as wildcards, but a
// Kafka ACL can have these characters in a plain name or prefix. If no rule in similar (from listedAs) has r's host and
// kind of match, r takes the kind of the rule that has its host; several such rules are an error.
func resolveMatch(r access.Rule, similar []access.Rule) (access.Rule, error) {
	patterns := map[access.Match]string{}
	for _, stored := range similar {
		if stored.Host == r.Host {
			patterns[stored.Match] = stored.Pattern
		}
	}
	if _, asParsed := patterns[r.Match]; asParsed {
		return r, nil
	}
	if len(patterns) > 1 {
		return r, cli.Usagef("several rules are listed as %s: choose one with --match", access.ResourceText(&r))
	}
	for match, pattern := range patterns {
		r.Match, r.Pattern = match, pattern
	}
	return r, nil
}

// beyond returns the rights that the stored rule has and r does not name, or 0 if there are none. Kafka's operations
// and native rights are different sets, so a rule of one kind names nothing of a rule of the other kind. The result
// keeps the bit that marks Kafka's operations, so that it prints correctly.
func beyond(stored, r *access.Rule) access.Rights {
	if access.IsACL(stored.Rights) != access.IsACL(r.Rights) {
		return stored.Rights
	}
	if others := stored.Rights &^ r.Rights; others != 0 {
		return others | stored.Rights&access.KafkaACL
	}
	return 0
}

// addRule adds r's rights to the rule for the same subject and resource, or with replace makes them its only rights,
// and prints r. If the rule had other rights before, the user is told whether these were removed or kept.
func addRule(ctx context.Context, c *cli.Call, b accessStore, r access.Rule, replace bool) error {
	similar, err := listedAs(ctx, b, &r)
	if err != nil {
		return err
	}
	if replace {
		err = b.PutRule(ctx, r)
	} else {
		err = b.AddRules(ctx, r)
	}
	if err != nil {
		return err
	}
	for _, old := range similar {
		// extraRights are the rights that the old rule had beyond the requested ones.
		switch extraRights := beyond(&old, &r); {
		case !old.Same(&r) || extraRights == 0:
		case replace:
			c.Notice("removed %s from the rule", extraRights)
		default: // even with --quiet, because the user may expect a replacement
			fmt.Fprintf(c.Stderr, "millrace: the rule also keeps %s; --replace would remove that\n", extraRights)
		}
	}
	noteHosts(c, r)
	added := struct {
		ruleFacts
		Host string `json:"host,omitempty"`
	}{factsOf(&r), r.Host}
	return c.Object(added, func(w io.Writer) { fmt.Fprintln(w, r.String()) })
}

// noteHosts warns, if a new rule is limited to a host, that such rules work differently for clients whose address the
// broker cannot see.
func noteHosts(c *cli.Call, added ...access.Rule) {
	if slices.ContainsFunc(added, func(r access.Rule) bool { return r.Host != "" }) {
		c.Notice("behind an HTTP proxy, or a gateway without --proxy-protocol, every deny with a host applies, and no allow with one")
	}
}

// removeRule removes the rule r with all of its rights. similar has the rules that acl ls shows in the same way (see
// listedAs). Those with another host or kind of match still apply, so they are pointed out.
func removeRule(ctx context.Context, c *cli.Call, b accessStore, r access.Rule, similar []access.Rule) error {
	err := b.DeleteRule(ctx, r)
	if err == nil {
		c.Notice("removed the rule for %s on %s", c.Args[0], c.Args[1])
	}
	for _, other := range similar {
		if !other.Same(&r) {
			c.Notice("a rule with another --host or --match remains: %s", other.String())
		}
	}
	return err
}

// removeRights takes the rights of r from the stored rule, and prints what remains of the rules in similar (see
// listedAs). It fails if the stored rule lacks one of the rights. Success would suggest that the user has lost a right
// that they may still have through a role or another rule.
func removeRights(ctx context.Context, c *cli.Call, b accessStore, r access.Rule, similar []access.Rule) error {
	hasThem := func(stored access.Rule) bool { return stored.Same(&r) && beyond(&r, &stored) == 0 }
	if !slices.ContainsFunc(similar, hasThem) {
		return &protocol.Error{Code: protocol.UnknownUser, Detail: "no rule includes: " + r.String(), Hint: "write the rights as millrace acl ls shows them"}
	}
	if err := b.RemoveRights(ctx, r); err != nil {
		return err
	}
	c.Notice("removed %s from the rule for %s on %s", r.Rights, c.Args[0], c.Args[1])
	for _, other := range similar {
		if other.Same(&r) {
			other.Rights = beyond(&other, &r)
		}
		if other.Rights != 0 {
			c.Notice("this remains: %s", other.String())
		}
	}
	return nil
}
