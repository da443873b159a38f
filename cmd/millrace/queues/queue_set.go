package queues

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Create is the command queues create.
var Create = cli.Command{
	Name:    "subs create",
	Args:    "TOPIC QUEUE [NAME=VALUE ...]",
	MinArgs: 2, MaxArgs: -1,
	Summary: "Create a queue on a topic",
	Help: "# Settings\n" +
		"Settings are given as --NAME VALUE, --set NAME=VALUE or NAME=VALUE: millrace queues create emails mailer --visibility 1m " +
		"max_attempts=10. Omitted settings take their defaults. The queue starts at the start of the topic, or at --from " +
		"(millrace help positions), which is resolved once in each partition. Under the name of a removed queue, the default is where that one ended. Prints the queue as queues show does.\n" +
		verb.MatchHelp,
	Prepare: `millrace topics create emails`,
	Examples: "millrace queues create emails mailer --visibility 1m --max-attempts 10 # gets existing and new messages\n" +
		"millrace queues create emails audit --from end --if-missing # gets only new messages\n" +
		"millrace queues create emails billing --match 'type=invoice,payment.*' # gets only messages with such a header",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		settings := verb.SettingFlags(fs, protocol.QueueSettings, "default")
		settings.Later = true
		o := subscriptionOptions{settings: settings}
		settings.Texts = map[string]*string{deadLettersName: &o.dead}
		fs.StringVar(&o.from, "from", "start", "`POSITION` to start at")
		o.kind = cli.ChoiceVar(fs, "kind", "group", "`KIND` to report in JSON, group or subscriber; it does not change how the queue behaves", "subscriber")
		fs.StringVar(&o.dead, "dead-letters", "", "`TOPIC` for dead letters; none = only count them (default TOPIC"+protocol.DeadLetterSuffix+")")
		o.match.Register(fs)
		missing := fs.Bool("if-missing", false, "succeed if it already exists with the given settings")
		return func(ctx context.Context, c *cli.Call) error {
			spec, err := o.spec("queues create", c)
			if err != nil {
				return err
			}
			if cli.Given(fs, "from") {
				spec.From = settingrules.NamedStart(spec.From)
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				_, before := cl.DescribeSubscription(ctx, c.Args[0], c.Args[1])
				info, err := cl.CreateSubscription(ctx, c.Args[0], spec, *missing)
				if err != nil {
					return verb.AdviseSubscription(c.Args[0], c.Args[1], err)
				}
				if errors.Is(before, protocol.UnknownTopic) {
					c.Notice("created topic %s", c.Args[0])
				}
				warnIfOutdated(c, &spec, &info)
				if isNew := before != nil; isNew {
					if notice := settingrules.SuccessorNotice(c.Args[0], &spec, &info.Spec); notice != "" {
						c.Notice("%s", notice)
					}
					if warning := settingrules.FullWarning(ctx, cl, c.Args[0], &spec); warning != "" {
						c.Notice("warning: %s", warning)
					}
					warnIfUnfiltered(ctx, c, cl, &spec)
				}
				return printCreated(ctx, c, cl, info)
			})
		}
	},
}

// subscriptionOptions are the flags that describe a subscription.
type subscriptionOptions struct {
	settings *verb.Settings
	from     string
	kind     *string
	dead     string
	match    verb.MatchFlag
}

const (
	deadLettersName = "dead_letters" // as a setting
	noDeadLetters   = "none"         // its value where there are none
)

// spec builds and validates the definition of a queue from the flags and the NAME=VALUE arguments, and prints any
// warnings about them. name is the command's name, for errors.
func (o *subscriptionOptions) spec(name string, c *cli.Call) (protocol.SubscriptionSpec, error) {
	if err := o.settings.Arguments(name, c.Args[2:]); err != nil {
		return protocol.SubscriptionSpec{}, err
	}
	o.settings.Warn(c)
	spec := protocol.SubscriptionSpec{Name: c.Args[1], DeadLetter: o.dead, Match: o.match.String(), Settings: protocol.SubscriptionSettings(o.settings.List)}
	if o.dead == noDeadLetters {
		spec.DeadLetter = protocol.NoDeadLetter
	}
	if o.kind != nil && *o.kind == "subscriber" {
		spec.Kind = protocol.KindSubscriber
	}
	if o.from != "" {
		from, err := protocol.ParsePosition(o.from, c.Now())
		if err != nil {
			return spec, cli.Usagef("%s: --from: %w", name, err)
		}
		spec.From = from
	}
	if err := errors.Join(protocol.ValidTopic(c.Args[0]), spec.Check()); err != nil {
		return spec, cli.WithCode(cli.ExitUsage, err)
	}
	return spec, nil
}

// Set is the command queues set.
var Set = cli.Command{
	Name:    "subs set",
	Args:    "TOPIC QUEUE [NAME=VALUE ...]",
	MinArgs: 2, MaxArgs: -1,
	Summary: "Change settings of a queue",
	Help: "Settings are given as NAME=VALUE, --NAME VALUE or --set NAME=VALUE: millrace queues set emails mailer max_attempts=10. Prints " +
		"the old and new values. Running consumers continue with the new settings, and existing leases keep their deadlines. " +
		"A consumer that starts with a different value is refused, so update or remove the setting in your programs too.\n" +
		"# Confirmation\n" +
		"If the change removes unfinished jobs, as latest=yes or retain=no can, the command says how many and asks for the queue's name, unless --yes is given. " +
		"It also asks before a higher revision resets a setting, unless --complete is given.\n" +
		"# Filters\n" +
		"A new --match makes dead letters of the waiting jobs that do not match, and --filter-backlog discards them instead. Filtered messages come back only with queues rewind.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: "millrace queues set emails mailer max_attempts=10 backoff_max=5m # prints the old and new values",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := subscriptionOptions{settings: verb.SettingFlags(fs, protocol.QueueSettings, "default")}
		o.settings.Later = true
		o.settings.Texts = map[string]*string{deadLettersName: &o.dead}
		fs.StringVar(&o.dead, "dead-letters", "", "`TOPIC` for dead letters; none = only count them")
		o.match.Register(fs)
		backlog := fs.Bool("filter-backlog", false, "discard the waiting jobs that do not match the filter, without dead letters")
		agree := verb.ConsentFlags(fs, "changed")
		complete := fs.Bool("complete", false, "return what is not named to its default, also the filter; a pause stays; a higher revision=N implies it")
		return func(ctx context.Context, c *cli.Call) error {
			spec, err := o.spec("queues set", c)
			if err != nil {
				return err
			}
			asksToReset := !*complete
			*complete = *complete || settingrules.HasRevision(spec.Settings)
			hasChanges := *complete || len(spec.Settings) > 0 || spec.DeadLetter != "" || spec.Match != ""
			switch {
			case !hasChanges && !*backlog:
				return cli.Usagef("queues set: no setting to change; give NAME=VALUE")
			case *backlog && spec.Match == protocol.NoFilter:
				return cli.Usagef("queues set: --filter-backlog needs a filter, and --match none removes it")
			case *backlog && *complete && spec.Match == "":
				return cli.Usagef("queues set: --filter-backlog needs a filter, and a revision or --complete without --match removes it")
			case *backlog && agree.Dry && spec.Match != "":
				return cli.Usagef("queues set: --filter-backlog --dry-run counts with the filter that the queue has; set --match first")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) (err error) {
				if hasChanges {
					err = alterSubscription(ctx, c, cl, spec, alteration{agree: agree, filtersBacklog: *backlog, complete: *complete, asksToReset: asksToReset})
				} else {
					err = filterBacklog(ctx, c, cl, agree.Dry, false)
				}
				return verb.AdviseSubscription(c.Args[0], c.Args[1], err)
			})
		}
	},
}

// checkSettings validates a queue's settings as the broker would, for a dry run. Some are checked against the topic's
// ttl, which is ignored if the user may not describe the topic.
func checkSettings(ctx context.Context, cl *client.Client, topic string, spec *protocol.SubscriptionSpec) error {
	info, err := cl.DescribeTopic(ctx, topic)
	if err != nil && !errors.Is(err, protocol.Denied) {
		return err
	}
	ttl, _ := info.Settings.Get(protocol.SettingTTL)
	return settingrules.CheckQueue(spec.Name, spec.Settings, catalog.Millis(ttl))
}

// alteration says how queues set applies a definition.
type alteration struct {
	agree          *verb.Consent // a dry run computes and checks the result without changing anything
	filtersBacklog bool          // also apply the filter to the messages that are already in the queue
	complete       bool          // return what the definition does not name to its default
	asksToReset    bool          // only a revision has made it complete, which the user may not expect
}

// alterSubscription changes a queue's settings, dead-letter topic or filter, and prints each before and after.
func alterSubscription(ctx context.Context, c *cli.Call, cl *client.Client, declared protocol.SubscriptionSpec, how alteration) error {
	before, err := cl.DescribeSubscription(ctx, c.Args[0], declared.Name)
	if err != nil {
		return err
	}
	declared.Kind, declared.From = before.Spec.Kind, before.Spec.From
	spec := declared
	if how.complete { // for the preview and the table; the broker completes the request itself
		if spec, err = manage.CompleteQueue(ctx, cl, c.Args[0], &before.Spec, &declared); err != nil {
			return err
		}
	}
	previewed := spec
	if how.filtersBacklog { // the flag already asks for what the filter removes
		previewed.Match = ""
	}
	warnings := manage.PreviewQueueChange(ctx, cl, c.Args[0], &before, &previewed)
	if reset := settingrules.ResetInQueue(c.Args[0], &before.Spec, &declared); how.complete && how.asksToReset && len(reset) > 0 {
		warnings = append(warnings, "a higher revision resets what the command does not name: "+strings.Join(reset, " "))
	}
	if len(warnings) > 0 {
		for _, text := range warnings {
			c.Alert("warning: %s", text)
		}
		if ctx, err = verb.ConfirmRemovingChange(ctx, c, cl, how.agree, c.Args[0], spec.Name); err != nil {
			return err
		}
	}
	after := before
	switch {
	case settingrules.CompareQueueRevision(spec.Settings, before.Spec.Settings).Outdated():
		// The settings have an older revision than the queue's, so the broker would change nothing.
	case how.agree.Dry:
		after.Spec.Settings = settingrules.ApplyToQueue(before.Spec.Settings, spec.Settings)
		if err := checkSettings(ctx, cl, c.Args[0], &after.Spec); err != nil {
			return err
		}
		if spec.DeadLetter != "" {
			after.Spec.DeadLetter = spec.DeadLetter
		}
		after.Spec.Match = cmp.Or(spec.Match, before.Spec.Match)
	case how.filtersBacklog:
		if after, err = raw.Of(cl).AlterAndDiscard(ctx, c.Args[0], declared, how.complete); err != nil {
			return err
		}
	case how.complete:
		if after, err = cl.DeclareSubscription(ctx, c.Args[0], declared); err != nil {
			return err
		}
	default:
		// The request carries the whole definition, so repeat what does not change.
		request := spec
		request.DeadLetter = cmp.Or(spec.DeadLetter, before.Spec.DeadLetter)
		if after, err = cl.AlterSubscription(ctx, c.Args[0], request); err != nil {
			return err
		}
	}
	// Print each change, and then the advice about the filter.
	warnIfOutdated(c, &spec, &after)
	out := c.Rows("setting", "before", "after")
	for _, s := range spec.Settings {
		row := s.ID.Spec()
		out.Add(row.Name, verb.SettingText(row, before.Spec.Settings.Get(s.ID)), verb.SettingText(row, after.Spec.Settings.Get(s.ID)))
	}
	if was, is := jobs.LetterTopicOf(c.Args[0], &before.Spec), jobs.LetterTopicOf(c.Args[0], &after.Spec); was != is {
		out.Add(deadLettersName, cmp.Or(was, noDeadLetters), cmp.Or(is, noDeadLetters))
	}
	if spec.Match != "" {
		out.Add(verb.MatchFlagName, filterText(before.Spec.Match), filterText(after.Spec.Match))
	}
	if err := out.Flush(); err != nil {
		return err
	}
	if advice := settingrules.RewindAdvice(c.Args[0], &before, after.Spec.Match); advice != "" {
		c.Notice("%s", advice)
	}
	// The broker has ignored an outdated change, so the filter in force is not the one that was named.
	if settingrules.CompareQueueRevision(spec.Settings, after.Spec.Settings).Outdated() {
		return nil
	}
	if before.Spec.Match != "" {
		warnIfUnfiltered(ctx, c, cl, &after.Spec)
	}
	if how.complete {
		if warning := settingrules.KeptWarning(settingrules.KeptInQueue(c.Args[0], &after.Spec, &spec)); warning != "" {
			c.Notice("warning: %s", warning)
		}
	}
	if how.filtersBacklog {
		return filterBacklog(ctx, c, cl, how.agree.Dry, true)
	}
	return nil
}

// warnIfOutdated warns if the broker has ignored the declared settings, because the queue already has a higher revision
// than they carry. Revisions keep an older deployment from undoing the settings of a newer one.
func warnIfOutdated(c *cli.Call, declared *protocol.SubscriptionSpec, queue *protocol.SubscriptionInfo) {
	if compared := settingrules.CompareQueueRevision(declared.Settings, queue.Spec.Settings); compared.Outdated() {
		c.Notice("warning: %s", compared.Warning())
	}
}

// warnIfUnfiltered warns if a queue takes every message, so that its topic's require_match has no effect.
func warnIfUnfiltered(ctx context.Context, c *cli.Call, cl *client.Client, queue *protocol.SubscriptionSpec) {
	if warning := settingrules.UnfilteredWarning(ctx, cl, c.Args[0], queue); warning != "" {
		c.Notice("warning: %s", warning)
	}
}

// filteredBacklog is the result or preview of --filter-backlog.
type filteredBacklog struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Filtered     uint64 `json:"filtered"`
	DryRun       bool   `json:"dry_run"`
}

// filterBacklog ends the waiting jobs of a queue that do not match its filter, or with dry only counts them, and prints
// their number. If afterTable says that stdout already has a table of changed settings, the number is a notice on
// stderr instead.
func filterBacklog(ctx context.Context, c *cli.Call, cl *client.Client, dry, afterTable bool) error {
	topic, name := c.Args[0], c.Args[1]
	filtered, err := cl.FilterBacklog(ctx, topic, name, dry)
	if err != nil {
		return err
	}
	done := "filtered"
	if dry {
		done = "would filter"
	}
	line := fmt.Sprintf("%s %s of %s of %s", done, cli.Plural(int(filtered), "waiting job"), name, topic)
	if afterTable {
		if filtered > 0 { // the change of the filter has ended the others
			c.Notice("%s", line)
		}
		return nil
	}
	return c.Object(filteredBacklog{topic, name, filtered, dry}, func(w io.Writer) { fmt.Fprintln(w, line) })
}

// filterText writes a filter as --match takes it.
func filterText(filter string) string {
	if filter == "" || filter == protocol.NoFilter {
		return verb.MatchNone
	}
	return filter
}

// printCreated prints a new queue as queues show does. A queue with a filter counts messages only as the filter
// examines them, so it is described again, and the user is told if the counts are still incomplete.
func printCreated(ctx context.Context, c *cli.Call, cl *client.Client, info protocol.SubscriptionInfo) error {
	topic := c.Args[0]
	var unexamined uint64
	// The queue was created in any case, so errors are left out.
	if info.Spec.Match != "" {
		if figures, err := askActivity(ctx, cl, topic, info.Spec.Name); err == nil {
			unexamined = figures.Unexamined
		}
		if now, err := cl.DescribeSubscription(ctx, topic, info.Spec.Name); err == nil {
			info = now
		}
	}
	if err := printSubscription(ctx, c, cl, info, nil); err != nil {
		return err
	}
	if unexamined > 0 {
		c.Notice("these counts may be incomplete, because the filter is still examining messages; see: millrace queues show %s %s", topic, display.ShellWord(info.Spec.Name))
	}
	return nil
}
