package queues

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// oneSchedule sets up the examples of cron.
const oneSchedule = "millrace topics create reports; millrace cron set reports nightly @daily -q"

// CronSet is the command cron set.
var CronSet = cli.Command{
	Name:    "cron set",
	Args:    "TOPIC NAME WHEN [VALUE]",
	MinArgs: 3, MaxArgs: -1, EmptyArgs: true,
	Summary: "Create or update a recurring schedule",
	Help: "# Occurrences\n" +
		"The broker publishes the message once for each occurrence, with the headers x-cron-name and x-cron-time. WHEN " +
		"is one quoted argument: five cron fields (minute, hour, day of month, month, day of week), @hourly, @daily, " +
		"@weekly, @monthly, @yearly, or @every and a duration. `cron next` tries it without a broker.\n" +
		"An occurrence that is more than a minute late counts as missed. --missed chooses whether to publish the latest " +
		"missed one, all of them (at most 100), or none.\n" +
		"# Updating a schedule\n" +
		"The command replaces the whole definition. Repeating it changes nothing, and a paused schedule stays paused.\n" +
		"The user who creates or changes a schedule owns it: it counts against that user's quotas, and stops if the user " +
		"is removed.",
	Prepare: oneSchedule,
	Examples: "millrace cron set reports weekly '0 9 * * MON' '{\"kind\":\"sales\"}' --zone Europe/Berlin # Mondays at 09:00 in Berlin\n" +
		"millrace cron set reports refresh '@every 10m' --missed skip # an empty message every ten minutes",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var key verb.Text
		var headers verb.Headers
		var lane verb.Lane
		var declared revisionFlag
		fs.Var(&declared, "revision", "revision `N` of this definition, from 1; nothing changes if the schedule has a higher one")
		zone := zoneFlag(fs)
		missed := fs.String("missed", "latest", "`POLICY` for missed occurrences: latest, all or skip")
		fs.Var(&key, "key", "`KEY` of the message, which chooses its partition")
		cli.Alias(fs, "k", "key")
		fs.Var(&headers, "header", "header of the message, `NAME:VALUE`; repeatable")
		cli.Alias(fs, "H", "header")
		fs.Var(&lane, "lane", "`PRIORITY` in queues: critical, high, normal, low or background")
		cli.Alias(fs, "priority", "lane")
		return func(ctx context.Context, c *cli.Call) error {
			if len(c.Args) > 4 {
				return cli.Usagef("cron set: too many arguments; quote the schedule, as in '0 9 * * *', and the value")
			}
			policy, err := cronwire.ParseMissed(*missed)
			if err != nil {
				return cli.Usagef("cron set: --missed: %s", protocol.AsError(err).Text())
			}
			s := client.Cron{Topic: c.Args[0], Name: c.Args[1], Expression: c.Args[2], Zone: *zone, Missed: client.CronMissed(policy),
				Value: []byte(strings.Join(c.Args[3:], "")), Headers: headers, Lane: client.Lane(lane), Revision: uint64(declared)}
			if key.Given {
				s.Key = []byte(key.Value)
			}
			if _, err := cronstate.Parse(s.Expression, s.Zone); err != nil {
				return cli.Usagef("cron set: %s", protocol.AsError(err).Text())
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				result, err := cl.PutCron(ctx, s)
				switch {
				case err != nil:
					return err
				case declared.outdatedBy(result.Revision):
					return printOutdated(c, declared, result.Revision)
				case result.Created:
					return printCron(c, &result.CronInfo, "created")
				case result.Changed:
					return printCron(c, &result.CronInfo, "updated")
				}
				return printCron(c, &result.CronInfo, "unchanged")
			})
		}
	},
}

func zoneFlag(fs *flag.FlagSet) *string {
	return fs.String("zone", "", "time `ZONE` of the cron fields, such as America/New_York; the default is UTC")
}

// CronLs is the command cron ls.
var CronLs = cli.Command{
	Name:    "cron ls",
	Args:    "[TOPIC]",
	MinArgs: 0, MaxArgs: 1,
	Summary:  "List recurring schedules",
	Help:     "Without TOPIC it lists those of all topics. The state is active, paused or blocked; `cron show` says why a schedule is blocked.",
	Prepare:  oneSchedule,
	Examples: "millrace cron ls # with the next and the last occurrence of each",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return listCrons(ctx, c, cl) })
		}
	},
}

// listCrons lists the recurring schedules of the named topic, or of all topics. When it lists all, it goes on after an
// error in one topic, and reports the errors at the end.
func listCrons(ctx context.Context, c *cli.Call, cl *client.Client) error {
	topics := c.Args
	if len(topics) == 0 {
		for t, err := range cl.Topics(ctx) {
			if err != nil {
				return err
			}
			topics = append(topics, t.Name)
		}
	}
	out := c.Rows("topic", "name", "cron", "zone", "state", "next", "last", "fired", "skipped", "owner", "revision")
	view, err := manage.AvailabilityOf(ctx, cl, cmp.Or(c.Args...))
	if err != nil {
		return err
	}
	var failed []error
	for _, topic := range topics {
		if view.Skip(topic, 0) {
			continue
		}
		for info, err := range cl.Crons(ctx, topic) {
			// A listed topic may have been deleted meanwhile.
			if len(c.Args) == 0 && errors.Is(err, protocol.UnknownTopic) {
				break
			}
			if err != nil {
				failed = append(failed, err)
				break
			}
			f := cronFactsOf(&info)
			out.Add(f.Topic, f.Name, f.Cron, f.Zone, f.State, strings.Join(f.Next, ""), f.Last, f.Fired, f.Skipped, f.Owner, f.Revision)
		}
	}
	if err := verb.Omitted(view); err != nil {
		failed = append(failed, err)
	}
	if len(failed) > 0 && len(c.Args) > 0 {
		return failed[0]
	}
	return errors.Join(append(failed, out.Flush())...)
}

// CronShow is the command cron show.
var CronShow = cli.Command{
	Name:    "cron show",
	Args:    "TOPIC NAME",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Show a recurring schedule and its next times",
	Help: `With -o json: {"topic","name","cron","zone","missed","state","problem","owner","revision","partition","next":[…],"last","pending","fired","skipped","lane",` +
		`"message":{"key","value","headers"}}. The message is left out if the user may not read the topic.`,
	Prepare:  oneSchedule,
	Examples: "millrace cron show reports nightly -n 3 # with its next three times",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		times := timesFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
				if err != nil {
					return err
				}
				if view.Skip(c.Args[0], 0) {
					return verb.Omitted(view)
				}
				info, err := cl.DescribeCron(ctx, c.Args[0], c.Args[1], int(*times))
				if err != nil {
					return err
				}
				return printCron(c, &info, "")
			})
		}
	},
}

func timesFlag(fs *flag.FlagSet) (times *int64) {
	times = new(int64)
	cli.CountVar(fs, times, "times", 5, "show the next `N` times, at most 100")
	cli.Alias(fs, "n", "times")
	return times
}

// CronNext is the command cron next.
var CronNext = cli.Command{
	Name:    "cron next",
	Args:    "WHEN",
	MinArgs: 1, MaxArgs: 1,
	Offline:  true,
	Summary:  "Show when a cron expression would fire",
	Help:     "WHEN is as for `cron set`.",
	Examples: "millrace cron next '30 2 * * *' --zone Europe/Berlin --after 2027-03-27 -n 3 # across a daylight-saving change",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		zone, times := zoneFlag(fs), timesFlag(fs)
		afterText := fs.String("after", "", "start at `TIME` instead of now: "+parse.MomentForms)
		return func(_ context.Context, c *cli.Call) error {
			s, err := cronstate.Parse(c.Args[0], *zone)
			if err != nil {
				return cli.Usagef("cron next: %s", protocol.AsError(err).Text())
			}
			if *times > cronwire.MaxTimes {
				return cli.Usagef("cron next: --times: at most %d", cronwire.MaxTimes)
			}
			after := c.Now()
			if *afterText != "" {
				if after, err = ParseMoment(*afterText, after); err != nil {
					return cli.Usagef("cron next: --after: %w", err)
				}
			}
			out := c.Rows("time", "day", "utc")
			for _, ns := range s.Upcoming(int64(min(protocol.Since(after).Value, cronstate.Never)), int(*times)) {
				t := time.Unix(0, ns).In(s.Zone())
				out.Add(t.Format(time.RFC3339), t.Format("Mon"), t.UTC().Format(time.RFC3339))
			}
			return out.Flush()
		}
	},
}

// CronRun is the command cron run.
var CronRun = cli.Command{
	Name:    "cron run",
	Args:    "TOPIC NAME",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Publish a schedule's message now",
	Help: "The header x-cron-time has the present time, and x-cron-manual is true. The schedule may be paused, and " +
		"its times and counts do not change. You need the rights read and write on the topic.\n" +
		"Each run publishes another message, so after UNKNOWN_OUTCOME look at the topic before you repeat it.",
	Prepare:  oneSchedule,
	Examples: "millrace cron run reports nightly # try the job without waiting for the night",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				topic, name := c.Args[0], c.Args[1]
				ack, err := cl.RunCron(ctx, topic, name)
				if err != nil {
					return err
				}
				facts := cronRunFacts{Topic: topic, Name: name, Partition: ack.Partition, Offset: ack.Offset}
				return c.Object(facts, func(w io.Writer) { fmt.Fprintf(w, "published %s as %v\n", name, ack) })
			})
		}
	},
}

// cronRunFacts is the JSON form of the result of cron run.
type cronRunFacts struct {
	Topic     string `json:"topic"`
	Name      string `json:"name"`
	Partition uint32 `json:"partition"`
	Offset    uint64 `json:"offset"`
}

// The commands cron pause and cron resume.
var (
	CronPause = pauseCommand("pause", "Pause a recurring schedule", "Occurrences during the pause never fire.",
		"nothing is published until it is resumed", (*client.Client).PauseCron)
	CronResume = pauseCommand("resume", "Resume a recurring schedule", "It continues with its next occurrence.",
		"without catching up", (*client.Client).ResumeCron)
)

// pauseCommand builds cron pause or cron resume, which differ only in their texts and in change, the client's method
// that they call. comment is the shell comment of the example in the help.
func pauseCommand(name, summary, help, comment string, change func(*client.Client, context.Context, string, string) (client.CronInfo, error)) cli.Command {
	return cli.Command{
		Name:    "cron " + name,
		Args:    "TOPIC NAME",
		MinArgs: 2, MaxArgs: 2,
		Summary:  summary,
		Help:     help,
		Prepare:  oneSchedule,
		Examples: "millrace cron " + name + " reports nightly # " + comment,
		Setup: func(*flag.FlagSet) cli.RunFunc {
			return func(ctx context.Context, c *cli.Call) error {
				return verb.WithClient(ctx, c, func(cl *client.Client) error {
					info, err := change(cl, ctx, c.Args[0], c.Args[1])
					if err != nil {
						return err
					}
					return printCron(c, &info, name+"d")
				})
			}
		},
	}
}

// CronRm is the command cron rm.
var CronRm = cli.Command{
	Name:    "cron rm",
	Args:    "TOPIC NAME",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Delete a recurring schedule",
	Help: "The messages that it published stay in the topic. " +
		"A name that was deleted with --revision still counts toward the limit on schedules, until you delete it without one.",
	Prepare:  oneSchedule,
	Examples: "millrace cron rm reports nightly # it never fires again",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var declared revisionFlag
		fs.Var(&declared, "revision", "revision `N` of the removal: a schedule with a higher one stays, and a lower one cannot create it again")
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				topic, name := c.Args[0], c.Args[1]
				inForce, err := deleteCron(ctx, cl, topic, name, declared)
				if err != nil {
					return err
				}
				if declared.outdatedBy(inForce) {
					return printOutdated(c, declared, inForce)
				}
				return c.Object(map[string]string{"result": "deleted", "topic": topic, "name": name},
					func(w io.Writer) { fmt.Fprintf(w, "deleted %s of %s\n", name, topic) })
			})
		}
	},
}

// cronFacts is the JSON form of a schedule. Times are RFC 3339 in the schedule's zone; empty = none.
type cronFacts struct {
	Result    string          `json:"result,omitempty"` // what the command did
	Topic     string          `json:"topic"`
	Name      string          `json:"name"`
	Cron      string          `json:"cron"`
	Zone      string          `json:"zone"`
	Missed    string          `json:"missed"`
	State     string          `json:"state"`
	Problem   string          `json:"problem"`
	Owner     string          `json:"owner"`
	Revision  uint64          `json:"revision,omitempty"`
	Partition uint32          `json:"partition"`
	Next      []string        `json:"next"`
	Last      string          `json:"last"`
	Pending   string          `json:"pending"`
	Fired     uint64          `json:"fired"`
	Skipped   uint64          `json:"skipped"`
	Lane      string          `json:"lane"`
	Message   json.RawMessage `json:"message,omitempty"`
}

// cronFactsOf converts a schedule for output, with its times in the schedule's own zone.
func cronFactsOf(info *client.CronInfo) cronFacts {
	zone, err := time.LoadLocation(info.Zone)
	if err != nil {
		zone = time.UTC // the broker knows a newer zone
	}
	text := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}
		return t.In(zone).Format(time.RFC3339)
	}
	f := cronFacts{Topic: info.Topic, Name: info.Name, Cron: info.Expression, Zone: info.Zone, Missed: info.Missed.String(), State: "active",
		Problem: info.Problem, Owner: info.Owner, Revision: info.Revision, Partition: info.Partition, Next: []string{}, Last: text(info.Last), Pending: text(info.Pending),
		Fired: info.Fired, Skipped: info.Skipped, Lane: info.Lane.String()}
	if info.Paused {
		f.State = "paused"
	} else if info.Problem != "" {
		f.State = "blocked"
	}
	for _, t := range info.Next {
		f.Next = append(f.Next, text(t))
	}
	return f
}

// printCron prints a recurring schedule. result is what the command did to it, such as "created", and reduces the text
// form to one line; cron show passes "" and gets every field. The message is left out if the user may not read the
// topic.
func printCron(c *cli.Call, info *client.CronInfo, result string) (err error) {
	f := cronFactsOf(info)
	f.Result = result
	if !info.MessageHidden {
		if f.Message, err = recordjson.AppendCronContent([]byte{'{'}, &info.Cron); err != nil {
			return err
		}
		f.Message = append(f.Message, '}')
	}
	return c.Object(f, func(w io.Writer) {
		if result != "" {
			next := "next at " + strings.Join(f.Next, "")
			if len(f.Next) == 0 {
				next = "it does not fire until it is resumed"
			}
			fmt.Fprintf(w, "%s %s of %s: %s (%s); %s\n", result, f.Name, f.Topic, f.Cron, f.Zone, next)
			return
		}
		for _, line := range [][2]string{{"schedule", f.Name + " of " + f.Topic}, {"when", f.Cron + " (" + f.Zone + ")"}, {"state", f.State},
			{"problem", f.Problem}, {"owner", f.Owner}, {"revision", revisionFlag(f.Revision).String()}, {"pending", f.Pending}, {"missed", f.Missed}, {"message", string(f.Message)}, {"priority", f.Lane},
			{"partition", fmt.Sprint(f.Partition)}, {"fired", fmt.Sprint(f.Fired)}, {"skipped", fmt.Sprint(f.Skipped)}, {"last", f.Last},
			{"next", strings.Join(f.Next, "\n"+strings.Repeat(" ", 11))}} {
			if line[1] != "" {
				fmt.Fprintf(w, "%-10s %s\n", line[0], line[1])
			}
		}
	})
}
