package access

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
)

const ruleHelp = "# Arguments\n" +
	"WHO is a user name, role:NAME, or everyone. Write user:NAME if the name looks like one of those or like a flag.\n" +
	"RESOURCE is topic:NAME, group:NAME, transaction:ID, certificate:USER or cluster. group:NAME stands for both the consumer group and the queue of " +
	"that name. In a name, * matches any characters and ? matches one, unless --match says otherwise.\n"

// ACLAdd is the command acl add.
var ACLAdd = cli.Command{
	Name:    "acl add",
	Args:    "WHO RIGHTS RESOURCE",
	MinArgs: 3, MaxArgs: 3,
	Summary: "Add a rule that allows or denies rights",
	Help: ruleHelp +
		"RIGHTS is all, or a comma-separated list of read, write, create, alter, delete, describe and admin. " +
		"With write on certificate:USER, a gateway can log in clients by their certificates. Rights that begin with kafka: are " +
		"operations of Kafka's ACLs.\n" +
		"# How rules combine\n" +
		"Anything that is not allowed is denied, and a deny overrides every allow. A new rule applies immediately, and " +
		"ends activity that it forbids.\n" +
		"The rights are added to those that WHO is already allowed or denied on RESOURCE. To remove some, use " +
		"acl rm --rights, or --replace.",
	Prepare: `millrace user add app --role producer || true`,
	Examples: "millrace acl add app read,write,describe 'topic:orders.*' # allow access to the orders topics\n" +
		"millrace acl add everyone delete 'topic:*' --deny # a deny overrides every allow",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		deny := fs.Bool("deny", false, "deny the rights instead")
		replace := fs.Bool("replace", false, "remove the rule's other rights")
		target := targetFlags(fs, "only for clients at this IP `ADDRESS` or in this CIDR range")
		return func(ctx context.Context, c *cli.Call) error {
			r, err := target.rule(c.Args[0], c.Args[2])
			if err != nil {
				return err
			}
			if r.Rights, err = access.ParseRights(c.Args[1]); err != nil {
				return cli.Usagef("%w", err)
			}
			r.Deny = *deny
			if err := r.Check(); err != nil {
				return cli.Usagef("%w", err)
			}
			return with(ctx, c, *dir, func(b accessStore) error { return addRule(ctx, c, b, r, *replace) })
		}
	},
}

// ACLRm is the command acl rm.
var ACLRm = cli.Command{
	Name:    "acl rm",
	Args:    "WHO RESOURCE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Remove a rule, or some of its rights",
	Help: ruleHelp +
		"Write them as acl ls shows them. --deny removes the deny rule.",
	Prepare:  `millrace acl add app read,write 'topic:orders.*'`,
	Examples: `millrace acl rm app 'topic:orders.*' # as acl ls shows it`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		deny := fs.Bool("deny", false, "remove the deny rule")
		only := fs.String("rights", "", "remove only these comma-separated `RIGHTS`")
		target := targetFlags(fs, "remove the rule for this `ADDRESS` or range")
		return func(ctx context.Context, c *cli.Call) error {
			r, err := target.rule(c.Args[0], c.Args[1])
			if err != nil {
				return err
			}
			r.Deny, r.Rights = *deny, access.AllRights
			remove := removeRule
			if cli.Given(fs, "rights") {
				remove = removeRights
				if r.Rights, err = access.ParseRights(*only); err != nil {
					return cli.Usagef("%w", err)
				}
			}
			return with(ctx, c, *dir, func(b accessStore) error {
				similar, err := listedAs(ctx, b, &r)
				if err != nil {
					return err
				}
				if target.match == "" {
					if r, err = resolveMatch(r, similar); err != nil {
						return err
					}
				}
				if err := remove(ctx, c, b, r, similar); err != nil {
					return err
				}
				return c.Object(struct {
					Who      string `json:"who"`
					Resource string `json:"resource"`
					Removed  bool   `json:"removed"`
				}{c.Args[0], c.Args[1], true}, func(io.Writer) {})
			})
		}
	},
}

// ACLLs is the command acl ls.
var ACLLs = cli.Command{
	Name:     "acl ls",
	Summary:  "List the rules",
	Prepare:  `millrace acl add app read,write 'topic:orders.*'`,
	Examples: "millrace acl ls # all allow and deny rules",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			return consult(ctx, c, *dir, func(b accessStore) error {
				var rules []access.Rule
				for r, err := range b.Rules(ctx) {
					if err != nil {
						return err
					}
					rules = append(rules, r)
				}
				return printRules(c, rules)
			})
		}
	},
}

// printRules prints the table of acl ls. The columns match and host appear only if some rule has a host, or a pattern
// whose kind its text does not show. Scripts that expect four columns thus keep working with simple rules.
func printRules(c *cli.Call, rules []access.Rule) error {
	if slices.ContainsFunc(rules, func(r access.Rule) bool { return r.Host != "" || access.IsAmbiguous(&r) }) {
		out := c.Rows("effect", "who", "rights", "resource", "match", "host")
		for _, r := range rules {
			f := factsOf(&r)
			out.Add(f.Effect, f.Who, f.Rights, f.Resource, r.Match.String(), cmp.Or(r.Host, anyHost))
		}
		return out.Flush()
	}
	out := c.Rows("effect", "who", "rights", "resource")
	for _, r := range rules {
		f := factsOf(&r)
		out.Add(f.Effect, f.Who, f.Rights, f.Resource)
	}
	return out.Flush()
}

// ACLCheck is the command acl check.
var ACLCheck = cli.Command{
	Name:    "acl check",
	Args:    "USER RIGHT RESOURCE",
	MinArgs: 3, MaxArgs: 3,
	Summary:  "Check whether a user has a right, and why",
	Help:     "RESOURCE is topic:NAME, group:NAME, transaction:ID, certificate:USER or cluster, with a name and not a pattern. The exit code is 0 if the user has the right and 1 if not.",
	Prepare:  `millrace user add app --role producer || true; millrace acl add app read,write 'topic:orders.*'`,
	Examples: "millrace acl check app write topic:orders.new # prints the deciding rule; exit code 0 if allowed",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		target := targetFlags(fs, "check for a client at this IP `ADDRESS`; by default it is unknown")
		return func(ctx context.Context, c *cli.Call) error {
			r, err := target.rule(c.Args[0], c.Args[2])
			if err != nil {
				return err
			}
			rights, err := access.ParseRights(c.Args[1])
			if err != nil || rights&(rights-1) != 0 || r.Match != access.MatchExact {
				return cli.Usagef("acl check takes one right and one name, got %q and %q", c.Args[1], c.Args[2])
			}
			ask := access.RuleCheck{Resource: r.Resource, Name: r.Pattern, Host: r.Host}
			for !rights.Has(ask.Right) {
				ask.Right++
			}
			return consult(ctx, c, *dir, func(b accessStore) error { return printAccessCheck(ctx, c, b, ask) })
		}
	},
}

// answer is the output of acl check.
type answer struct {
	Allowed bool   `json:"allowed"`
	Reason  string `json:"reason"`
}

// printAccessCheck asks whether the user c.Args[0] has a right, and prints the answer with its reason. A denial also
// fails the command, so that scripts can test for it.
func printAccessCheck(ctx context.Context, c *cli.Call, b accessStore, ask access.RuleCheck) error {
	user := c.Args[0]
	if subject, name := access.ParseWho(user); subject == access.SubjectUser { // the user may be written as in a rule
		user = name
	}
	reply, err := b.CheckAccess(ctx, user, ask)
	if err != nil {
		return err
	}
	err = c.Object(answer{reply.Allowed, reply.Reason}, func(w io.Writer) {
		word := "denied"
		if reply.Allowed {
			word = "allowed"
		}
		fmt.Fprintf(w, "%s: %s\n", word, reply.Reason)
	})
	if err == nil && !reply.Allowed {
		err = cli.WithCode(cli.ExitRuntime, nil)
	}
	return err
}

// ruleFacts is the output form of a rule, in the terms that acl add accepts.
type ruleFacts struct {
	Effect   string `json:"effect"`
	Who      string `json:"who"`
	Rights   string `json:"rights"`
	Resource string `json:"resource"`
}

func factsOf(r *access.Rule) ruleFacts {
	f := ruleFacts{Effect: "allow", Who: access.WhoText(r), Rights: r.Rights.String(), Resource: access.ResourceText(r)}
	if r.Deny {
		f.Effect = "deny"
	}
	return f
}

// ruleOf parses the principal and the resource of a rule, such as topic:orders.
func ruleOf(who, what string) (r access.Rule, err error) {
	r.Subject, r.Name = access.ParseWho(who)
	if err := access.ValidUser(r.Name); err != nil && r.Subject == access.SubjectUser {
		return r, cli.Usagef("%w", err)
	}
	if err := access.ParseResource(&r, what); err != nil {
		return r, cli.WithCode(cli.ExitUsage, err)
	}
	return r, nil
}
