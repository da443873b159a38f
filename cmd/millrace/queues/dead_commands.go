package queues

import (
	"context"
	"flag"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

const deadHelp = "The dead letters of TOPIC are in TOPIC" + protocol.DeadLetterSuffix + ", unless its queues name other topics for " +
	"them. There they wait in the queue dead-letters. --queue selects those of one of TOPIC's queues, " +
	"and --group those of a consumer group.\n"

// deadFlags are the flags that choose dead letters.
type deadFlags struct {
	queue, group, reason, since, contains, pattern, address string
	cancelled                                               bool
}

func registerDead(fs *flag.FlagSet) *deadFlags {
	var d deadFlags
	fs.StringVar(&d.queue, "queue", "", "select the letters of the queue `QUEUE`")
	fs.StringVar(&d.group, "group", "", "select the letters of the consumer group `GROUP`")
	fs.StringVar(&d.reason, "reason", "", "select letters whose reason or error matches `REGEXP`")
	fs.StringVar(&d.since, "since", "", "select letters from the last `DURATION`, or since a time")
	fs.StringVar(&d.contains, "contains", "", "select letters with `TEXT` in their error, key, value or a header's value, in any case")
	fs.StringVar(&d.pattern, "pattern", "", "select the letters of a `PATTERN` that --group-by pattern -o json prints")
	fs.StringVar(&d.address, "address", "", "select one letter by its `ADDRESS`, or the letters of the message with that address")
	fs.BoolVar(&d.cancelled, "cancelled", false, "select the letters of cancelled jobs and flows")
	return &d
}

// filter builds the filter from the flags. --since is read as a duration if possible, and otherwise as a time.
func (d *deadFlags) filter(c *cli.Call) (f DeadFilter, err error) {
	f.Queue, f.Contains, f.Pattern, f.Cancelled = d.queue, d.contains, d.pattern, d.cancelled
	f.Group = d.group
	if d.queue != "" && d.group != "" {
		return f, cli.Usagef("--queue and --group exclude each other, because a letter belongs to only one")
	}
	if d.address != "" {
		if f.Address, err = protocol.ParseAddress(d.address); err != nil {
			return f, cli.Usagef("--address: %w", err)
		}
	}
	if d.reason != "" {
		if f.Reason, err = regexp.Compile(d.reason); err != nil {
			return f, cli.Usagef("--reason: %w", err)
		}
	}
	if d.since != "" {
		if ago, err := parse.Duration(strings.TrimPrefix(d.since, "-")); err == nil {
			f.Since = c.Now().Add(-ago)
		} else if f.Since, err = ParseMoment(d.since, c.Now()); err != nil {
			return f, cli.Usagef("--since: %w", err)
		}
	}
	return f, nil
}

// DLQLs is the command dlq ls.
var DLQLs = cli.Command{
	Name:    "dlq ls",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "List the dead letters of a topic",
	Help: deadHelp +
		"--group-by counts them by what they have in common; pattern joins errors that differ only in IDs.\n" +
		"# JSON output\n" +
		`With -o json: {"dead_letter","origin","subscription","attempts","died","reason","error","redriven","group"} a line; ` +
		`grouped: {"count","reason","first","last","example","queues","groups"}. dlq export has their values, too.`,
	Prepare: twoDead,
	Examples: "millrace dlq ls emails --since 1h # the last hour's dead letters, with reasons\n" +
		"millrace dlq ls emails --queue mailer # only those of one queue\n" +
		"millrace dlq ls emails --group-by pattern # counts by reason, ignoring IDs\n" +
		"millrace dlq ls emails --contains worse # search errors, keys, values and headers",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		d := registerDead(fs)
		var most int64
		by := cli.ChoiceVar(fs, "group-by", "none", "count them by `WHAT`: reason, pattern, queue or holder", "reason", "pattern", "queue", "holder",
			"subscription") // the older name for queue
		cli.CountVar(fs, &most, "count-max", 100, "list `N`; 0 = all")
		cli.Alias(fs, "n", "count-max")
		return func(ctx context.Context, c *cli.Call) error {
			f, err := d.filter(c)
			if err != nil {
				return err
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				if *by != "none" {
					return GroupDead(ctx, c, cl, &f, *by)
				}
				return ListDead(ctx, c, cl, &f, most)
			})
		}
	},
}

// DLQShow is the command dlq show.
var DLQShow = cli.Command{
	Name:    "dlq show",
	Args:    "ADDRESS",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show a dead letter's reason, value and history",
	Help: "ADDRESS is that of the dead letter (emails.dlq/0@3) or of the original message (emails/0@11).\n" +
		"With --id, give a topic in place of the address. The letter is then that of the job that jobs status --follow shows.",
	Prepare:  twoDead,
	Examples: "millrace dlq show emails/0@0 # by the address of the original message or of the letter",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		id := fs.String("id", "", idUsage)
		queue := fs.String("queue", jobs.TaskWorkers, "look up --id in the queue `QUEUE`")
		return func(ctx context.Context, c *cli.Call) error {
			topic, addresses, err := parseAddresses(c.Args, *id)
			if err != nil {
				return cli.WithCode(cli.ExitUsage, fmt.Errorf("dlq show: %w", err))
			}
			named := *c
			named.Args = []string{topic}
			return verb.WithClient(ctx, &named, func(cl *client.Client) error {
				if *id == "" {
					return ShowDead(ctx, &named, cl, addresses[0])
				}
				at, _, err := LocateJob(ctx, cl, topic, *queue, *id)
				if err != nil {
					return err
				}
				return ShowDead(ctx, &named, cl, at)
			})
		}
	},
}

// DLQRedrive is the command dlq redrive.
var DLQRedrive = moveDeadCommand("dlq redrive", "Republish dead letters to their source",
	deadHelp+"# What a redrive does\n"+
		"Each letter returns to the queue or group that failed it, as a new message in its original partition. The topic's other "+
		"queues, groups and readers do not get it. With --into, it is a new message for all that read that topic.\nThe header "+
		"x-redriven counts its redrives. The letter is removed once the new message is durable. It stays if the queue that "+
		"failed it would not get that message or, with --into, if none of that topic's queues would.\n"+
		"A Kafka consumer skips a message that is only for its group, so a group's letter stays while one owns "+
		"the partition. If Kafka consumers will read for that group later, use --into.",
	"millrace dlq redrive emails --reason 'exit' --dry-run # show what would be redriven\n"+
		"millrace dlq redrive emails --queue mailer --limit 1 --yes # one letter of one queue\n"+
		"millrace dlq redrive emails --rate 100/s --yes # redrive all, at a limited rate", true)

// DLQDrop is the command dlq drop.
var DLQDrop = moveDeadCommand("dlq drop", "Drop dead letters",
	deadHelp+"Dropped letters are no longer listed or redriven. Their values stay in the log until retention removes them.",
	"millrace dlq drop emails --limit 1 --yes # drop the first one that dlq ls lists", false)

// twoDead sets up the examples of dlq.
const twoDead = `millrace produce emails bad worse -q; millrace consume emails --queue mailer --max-attempts 1 --exec 'exit 1' -n 2 -q > failed 2>&1 || true; until test $(millrace dlq ls emails -o csv | wc -l) = 3; do sleep 0.05; done`

// moveDeadCommand builds dlq redrive if back is set, and otherwise dlq drop. The two share their selection and
// confirmation, and a redrive has further flags.
func moveDeadCommand(name, summary, help, examples string, back bool) cli.Command {
	does, done := "drops", "dropped"
	if back {
		does, done = "puts back", "put back"
	}
	return cli.Command{
		Name:    name,
		Args:    "TOPIC",
		MinArgs: 1, MaxArgs: 1,
		Summary:  summary,
		Help:     help + "\nAsks for the topic's name on standard input, unless --yes is given.",
		Prepare:  twoDead,
		Examples: examples,
		Setup: func(fs *flag.FlagSet) cli.RunFunc {
			d := registerDead(fs)
			m := DeadMove{Back: back}
			rate, onlyFailed := new(string), new(bool)
			if back {
				fs.StringVar(rate, "rate", "", "at most `N` per second, such as 100 or 100/s; empty = no limit")
				fs.StringVar(&m.Into, "into", "", "publish to `TOPIC`, for all its queues and readers")
				fs.BoolVar(onlyFailed, "only-failed", false, "changes nothing, but cannot be combined with --into")
			}
			cli.CountVar(fs, &m.Limit, "limit", 0, "at most `N` letters; 0 = all")
			agree := verb.ConsentFlags(fs, done)
			return func(ctx context.Context, c *cli.Call) (err error) {
				if m.Filter, err = d.filter(c); err != nil {
					return err
				}
				if m.Rate, err = parseRate(*rate); err != nil {
					return cli.Usagef("%s: --rate: %w", name, err)
				}
				if *onlyFailed && m.Into != "" {
					return cli.Usagef("%s: --only-failed cannot be combined with --into", name)
				}
				m.Dry = agree.Dry
				m.Ask = func(n int64) (bool, error) {
					return agree.Ask(c, c.Args[0], fmt.Sprintf("This %s %s of %s.", does, cli.Plural(int(n), "dead letter"), c.Args[0]))
				}
				return verb.WithClient(ctx, c, func(cl *client.Client) error { return MoveDead(ctx, c, cl, &m) })
			}
		},
	}
}

// parseRate parses 100 or 100/s; empty means no limit.
func parseRate(text string) (float64, error) {
	if text == "" {
		return 0, nil
	}
	v, err := strconv.ParseFloat(strings.TrimSuffix(text, "/s"), 64)
	if err != nil || !(v > 0.001 && v < 1e9) {
		return 0, fmt.Errorf("%q is not a rate; write 100/s", text)
	}
	return v, nil
}

// DLQExport is the command dlq export.
var DLQExport = cli.Command{
	Name:    "dlq export",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Export dead letters as JSON lines",
	Help: deadHelp +
		"# Output\n" +
		"Prints " +
		`{"dead_letter","origin","subscription","attempts","first_delivery","last_delivery","last_holder","reason","error","died","redriven","key","value","headers","lane"}.` + "\n" +
		`The last four fields are those of the original message, in the form of consume -o json. "lane" is the priority, ` +
		"and is left out if it is normal. produce --input json imports these lines.",
	Prepare:  twoDead,
	Examples: "millrace dlq export emails > dead.jsonl # with values and headers",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		d := registerDead(fs)
		return func(ctx context.Context, c *cli.Call) error {
			f, err := d.filter(c)
			if err != nil {
				return err
			}
			if c.Output == cli.OutputCSV {
				return cli.Usagef("dlq export: prints JSON only")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return ExportDead(ctx, c, cl, &f) })
		}
	},
}
