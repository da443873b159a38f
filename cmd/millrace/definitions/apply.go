package definitions

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
)

// maxCell is how many characters of a value the text form of a plan shows.
const maxCell = 80

// risks says what the changes that need --yes can do.
const risks = "can lose messages or their order, move keys, remove rights or restore denied access"

// Apply is the command apply.
var Apply = cli.Command{
	Name:    "apply",
	Summary: "Create and update the topics, queues, schemas, schedules and users in a file",
	Help: "# What it changes\n" +
		"Prints the plan, checks it, carries it out, and reads the result back. " +
		"It deletes no topic, queue, schedule or user, and settings " +
		"that the file does not name stay. The roles and rules of a declared user become exactly those in the file, but revoked certificates stay revoked.\n" +
		"A change that " + risks + " needs --yes; without it, nothing is changed. " +
		"After a failure, repeat the command. millrace export shows the format.\n" +
		"If your certificate logs in by its subject, its URI or tls.principal_mapping, a file can take your own rights and " +
		"stop halfway. Another admin can then repeat it.",
	Prepare: `printf '[topic sales]\nretention = 30d\n' > shop.conf`,
	Examples: "millrace apply -f shop.conf --dry-run # show the plan\n" +
		"millrace apply -f shop.conf # carry it out\n" +
		"millrace apply -f shop.conf --check # exit code 8 if the broker differs",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var files cli.List
		var o Options
		fs.Var(&files, "file", "`FILE` of definitions; - = standard input; repeatable")
		cli.Alias(fs, "f", "file")
		fs.BoolVar(&o.DryRun, "dry-run", false, "show and check the plan, and do nothing")
		fs.BoolVar(&o.Check, "check", false, "show the plan, and exit with 8 if the broker differs from the file")
		fs.BoolVar(&o.Strict, "strict", false, "like --check, but settings, queues, schemas, schedules, users and rules that the file does not name are drift too")
		fs.BoolVar(&o.Yes, "yes", false, "also make changes that "+risks)
		noUsers := fs.Bool("no-users", false, "skip users and rights, which need an admin")
		return func(ctx context.Context, c *cli.Call) error {
			if len(files) == 0 {
				return cli.Usagef("apply: name the file with -f FILE")
			}
			set, err := Read(ctx, c, files...)
			if err != nil {
				return err
			}
			if *noUsers {
				set.DropUsers()
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) (err error) {
				if o.Caller, err = callerOf(fs); err != nil {
					return err
				}
				return set.Apply(ctx, c, cl, o)
			})
		}
	},
}

// Options are the flags of apply.
type Options struct {
	DryRun, Check, Strict, Yes bool
	Caller                     Caller
}

// Apply prints the plan for a set and, unless o says otherwise, carries it out.
func (s *Set) Apply(ctx context.Context, c *cli.Call, cl *client.Client, o Options) error {
	p, err := makePlan(ctx, s, cl, o.Caller)
	if err != nil {
		return err
	}
	if err := p.print(c); err != nil {
		return err
	}
	// Looking for drift needs no right to remove it.
	if onlyCompares := o.Check || o.Strict; !onlyCompares && len(p.conflicts) == 0 {
		if err := p.rehearse(ctx); err != nil {
			return err
		}
	}
	total, needYes := p.count()
	switch {
	case (o.Check || o.Strict) && total+len(p.conflicts) > 0:
		return cli.WithCode(cli.ExitDrift, p.conflicts.failure("the broker differs from the file"))
	case o.Strict && p.extras > 0:
		return cli.WithCode(cli.ExitDrift, fmt.Errorf("the broker has %s that the file does not name; see the notes", cli.Plural(p.extras, "definition")))
	case len(p.conflicts) > 0:
		return p.conflicts.failure("nothing was changed")
	case total == 0:
		c.Notice("no changes")
		return nil
	case o.DryRun:
		c.Notice("would make %s, %d of them only with --yes", cli.Plural(total, "change"), needYes)
		return nil
	case needYes > 0 && !o.Yes:
		return fmt.Errorf("nothing was changed, because %s %s; review the plan, and add --yes", cli.Plural(needYes, "change"), risks)
	}
	if err := p.run(ctx); err != nil {
		return err
	}
	if err := p.readBack(ctx); err != nil {
		return err
	}
	c.Notice("made %s", cli.Plural(total, "change"))
	return nil
}

// count returns the number of rows of the plan, and of those that need --yes.
func (p *plan) count() (total, needYes int) {
	for _, s := range p.steps {
		for _, c := range s.changes {
			total++
			if c.needsYes {
				needYes++
			}
		}
	}
	return total, needYes
}

// print writes the changes to standard output, and the notes to standard error.
func (p *plan) print(c *cli.Call) error {
	cell := func(value string) string {
		isText := c.Output != cli.OutputJSON && c.Output != cli.OutputCSV
		if short := fmt.Sprintf("%.*s", maxCell, value); isText && short != value {
			return short + "…"
		}
		return value
	}
	if len(p.steps) > 0 {
		out := c.Rows("action", "object", "setting", "before", "after", "needs_yes")
		for _, s := range p.steps {
			for _, ch := range s.changes {
				object := cmp.Or(ch.of, s.section).String()
				out.Add(string(s.action), object, ch.setting, cell(ch.before), cell(ch.after), ch.needsYes)
			}
		}
		if err := out.Flush(); err != nil {
			return err
		}
	}
	for _, note := range p.notes {
		c.Notice("note: %s", note)
	}
	return nil
}

// run carries out the steps, and stops at the first that fails.
func (p *plan) run(ctx context.Context) error {
	done := 0
	for _, s := range p.steps {
		if err := s.run(ctx); err != nil {
			total, _ := p.count()
			return fmt.Errorf("%s: %s: %w\nstopped after the first %d of %s in the plan; apply can be repeated",
				s.section.at, s.describe(), err, done, cli.Plural(total, "change"))
		}
		done += len(s.changes)
	}
	return nil
}

// describe names a step and its settings.
func (s *step) describe() string {
	var names []string
	for _, c := range s.changes {
		names = append(names, c.setting)
	}
	text := fmt.Sprintf("%s %s", s.action, s.section)
	if last := s.changes[len(s.changes)-1].of; last != nil && last != s.section {
		text += " and others"
	}
	if list := strings.Join(slices.Compact(names), ", "); list != "" {
		text += " (" + list + ")"
	}
	return text
}

// readBack fails unless the broker now matches the set. A request can succeed without effect if a higher revision has
// arrived meanwhile, and another client can undo a change.
func (p *plan) readBack(ctx context.Context) error {
	again, err := makePlan(ctx, p.set, p.client, p.caller)
	if err != nil {
		return fmt.Errorf("the changes were made, but could not be read back: %w", err)
	}
	remaining := again.conflicts
	for _, s := range again.steps {
		remaining.add(s.section.at, fmt.Errorf("%s is not in force", s.describe()))
	}
	if len(remaining) == 0 {
		return nil
	}
	return remaining.failure("the broker accepted the changes, but differs from the file; something else may be changing the same objects")
}
