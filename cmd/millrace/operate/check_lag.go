package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/groups"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// This file implements the commands for monitoring systems, which print one line and exit as monitoring plugins
// do.

// state is the result of a check, and its exit code.
type state cli.ExitCode

// The states of monitoring plugins.
const (
	stateOK       state = 0
	stateWarning  state = 1
	stateCritical state = 2
	stateUnknown  state = 3
)

func (s state) String() string { return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[s] }

// CheckLag is the command check lag.
var CheckLag = cli.Command{
	Name:    "check lag",
	Args:    "GROUP [TOPIC]",
	MinArgs: 1, MaxArgs: 2,
	Summary: "Check a group's lag, as a monitoring plugin",
	Help: "# Output and exit codes\n" +
		"Prints one line, such as " +
		`"LAG OK - billing: at most 12 records, 0.4 s behind | lag=12;1000;10000;0 age=0.4s;;60;0", and ` +
		"exits with 0 (OK), 1 (WARNING), 2 (CRITICAL) or 3 (UNKNOWN).\n" +
		`With -o json: {"state","group","topic","partitions","lag","age_seconds","worst","problem"}; worst is the ` +
		"partition with the most lag.\n" +
		"# Thresholds\n" +
		"Lag is the number of records, over all partitions, from the committed offset (or the first record, without a " +
		"commit) to the end. It is an upper bound, because compacted records and those meant for a queue count too. " +
		"Age is that of the oldest uncommitted record. A threshold is met at or above its value, and " +
		"at least one is required.\n" +
		"# When the result is UNKNOWN\n" +
		"The result is UNKNOWN, instead of the usual exit codes, if the group or topic does not exist, the broker does " +
		"not answer within --timeout, a partition is unreadable, or an age threshold is given and the group's next " +
		"message cannot be read. Incomplete values are U in the performance data. An invalid flag exits 2.\n" +
		"In a cluster, any unavailable partition may hold offsets of the group, so the result is UNKNOWN unless a " +
		"threshold is met. Name the TOPIC to depend only on its partitions.",
	Prepare: `seq 1 9 | millrace produce orders -q; millrace consume orders -g billing -n 3 > seen`,
	Examples: "millrace check lag billing --warn 5k --crit-age 1h # all topics of the group\n" +
		"millrace check lag billing orders --crit 1M # one topic",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var l limits
		fs.Var(&l.warn, "warn", "WARNING at a lag of `N` records")
		fs.Var(&l.crit, "crit", "CRITICAL at a lag of `N` records")
		fs.Var(&l.warnAge, "warn-age", "WARNING at an age of `DURATION`: 60 (seconds), 90s, 5m")
		fs.Var(&l.critAge, "crit-age", "CRITICAL at an age of `DURATION`")
		return func(ctx context.Context, c *cli.Call) error {
			v := verdict{Group: c.Args[0]}
			if len(c.Args) > 1 {
				v.Topic = c.Args[1]
			}
			err := l.check()
			if err == nil {
				err = protocol.ValidGroup(v.Group)
			}
			if err == nil {
				own := *c
				own.Args = nil // the argument is a group, not a topic
				ctx, cancel := c.Deadline(ctx)
				defer cancel()
				err = verb.WithClient(ctx, &own, func(cl *client.Client) error { return v.measure(ctx, cl) })
			}
			if err != nil {
				v.state, v.Problem = stateUnknown, cli.ErrorText(err)
			} else {
				l.applyThresholds(&v)
			}
			return v.print(c, &l)
		}
	},
}

// count and ageLimit are optional thresholds.
type (
	count struct {
		n     uint64
		given bool
	}
	ageLimit struct {
		d     time.Duration
		given bool
	}
)

// Set parses a number.
func (t *count) Set(text string) error {
	n, err := parse.Count(text)
	t.n, t.given = uint64(n), true
	return err
}

// String returns the number, or nothing.
func (t *count) String() string {
	if t == nil || !t.given {
		return ""
	}
	return strconv.FormatUint(t.n, 10)
}

// Set parses seconds, or a duration with a unit.
func (t *ageLimit) Set(text string) (err error) {
	t.given = true
	if s, bad := strconv.ParseFloat(text, 64); bad == nil && s >= 0 && s < 1e9 {
		t.d = time.Duration(s * float64(time.Second))
		return nil
	}
	t.d, err = parse.Duration(text)
	return err
}

// String returns seconds, or nothing.
func (t *ageLimit) String() string {
	if t == nil || !t.given {
		return ""
	}
	return decimal(t.d.Seconds())
}

// decimal formats a number for performance data, which allows no exponent.
func decimal(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) }

// limits are the thresholds.
type limits struct {
	warn, crit       count
	warnAge, critAge ageLimit
}

// check requires at least one threshold, and refuses a warning threshold above its critical one.
func (l *limits) check() error {
	switch {
	case !l.warn.given && !l.crit.given && !l.warnAge.given && !l.critAge.given:
		return errors.New("no threshold: give --warn, --crit, --warn-age or --crit-age")
	case l.warn.given && l.crit.given && l.warn.n > l.crit.n:
		return errors.New("--warn is above --crit")
	case l.warnAge.given && l.critAge.given && l.warnAge.d > l.critAge.d:
		return errors.New("--warn-age is above --crit-age")
	}
	return nil
}

// verdict is the result of a check. The names are stable.
type verdict struct {
	State      string   `json:"state"`
	Group      string   `json:"group"`
	Topic      string   `json:"topic"` // empty = all
	Partitions int      `json:"partitions"`
	Lag        uint64   `json:"lag"`
	Age        *float64 `json:"age_seconds"` // maximum over all partitions; nil = unknown
	Worst      string   `json:"worst"`       // topic/partition; empty = nothing lags
	Problem    string   `json:"problem"`

	state   state
	unknown string // a partition with records of unknown age
	unread  string // why one cannot be read
	partial bool   // the group may have offsets in further topics
}

// measure fills in the lag and age of v.Group, in v.Topic or in all topics, and finds the partition with the most lag.
// It also notes what makes these values incomplete, for applyThresholds: an unreadable partition, one of unknown age,
// or an unavailable leader that may hold further offsets of the group. It fails if the group has no partitions to
// measure.
func (v *verdict) measure(ctx context.Context, cl *client.Client) error {
	info, err := groups.Look(ctx, cl, v.Group)
	if err != nil {
		return err
	}
	problems := groups.Problems(ctx, cl, &info)
	partitions := slices.DeleteFunc(info.Partitions, func(p protocol.GroupOwnership) bool { return v.Topic != "" && p.Topic != v.Topic })
	lag := manage.GroupLagOf(partitions...)
	v.Partitions, v.Lag, v.Age = len(partitions), lag.Messages, lag.Seconds
	mostLag := uint64(0)
	for _, p := range partitions {
		name := fmt.Sprintf("%s/%d", p.Topic, p.Partition)
		if p.Lag == protocol.LagUnreadable {
			v.unread = fmt.Sprintf("%s cannot be read", name)
			if err := problems[protocol.Address{Topic: p.Topic, Partition: p.Partition}]; err != nil {
				v.unread += ": " + err.Error()
			}
			continue
		}
		if p.Lag > mostLag {
			mostLag, v.Worst = p.Lag, name
		}
		if p.LagMillis == protocol.LagUnknownMillis && p.Lag > 0 && v.unknown == "" {
			v.unknown = name
		}
	}
	// Check whether an unavailable leader hides offsets. That is unnecessary if the named topic was found, because a
	// topic is listed with all of its partitions.
	if v.Topic == "" || v.Partitions == 0 {
		v.partial = manage.GroupsIncomplete(ctx, cl)
	}
	switch {
	case v.Partitions > 0:
		return nil
	case v.partial:
		return fmt.Errorf("no offsets of group %s were found, but a partition's leader does not answer", v.Group)
	}
	return fmt.Errorf("group %s does not read topic %q", v.Group, v.Topic)
}

// applyThresholds sets v's state from the measured lag and age, and says why if these are incomplete. A threshold that
// is reached counts even then, because the true values can only be higher. Otherwise incomplete values give UNKNOWN,
// though an unknown age matters only if an age threshold was given.
func (l *limits) applyThresholds(v *verdict) {
	ageReached := func(d ageLimit) bool { return d.given && v.Age != nil && *v.Age >= d.d.Seconds() }
	v.Problem = v.unread
	if v.Problem == "" && v.partial {
		v.Problem = "topics may be missing, because a partition's leader does not answer"
	}
	switch {
	case l.crit.given && v.Lag >= l.crit.n || ageReached(l.critAge):
		v.state = stateCritical
	case l.warn.given && v.Lag >= l.warn.n || ageReached(l.warnAge):
		v.state = stateWarning
	case v.unread != "" || v.partial:
		v.state = stateUnknown
	case v.unknown != "" && (l.warnAge.given || l.critAge.given):
		v.state = stateUnknown
		v.Problem = fmt.Sprintf("the age of %s is unknown: the group's next message cannot be read", v.unknown)
	}
}

// print prints the result in one line. For any state but OK it returns an error that has no text and whose exit code is
// the state, as monitoring systems expect.
func (v *verdict) print(c *cli.Call, l *limits) error {
	v.State = v.state.String()
	err := c.Object(v, func(w io.Writer) { fmt.Fprintf(w, "LAG %s - %s\n", v.state, v.line(l)) })
	if err != nil || v.state == stateOK {
		return err
	}
	return cli.WithCode(cli.ExitCode(v.state), nil)
}

// undetermined is the value of performance data that could not be measured in full.
const undetermined = "U"

// line returns the status line of a monitoring plugin, without the state that begins it: a summary, then | and the
// performance data. A | in a name is replaced, because it would start that data early.
func (v *verdict) line(l *limits) string {
	clean := func(text string) string { return strings.ReplaceAll(cli.Printable(text), "|", "/") }
	name := clean(v.Group)
	if v.Topic != "" {
		name += " of " + clean(v.Topic)
	}
	if v.Partitions == 0 {
		return name + ": " + clean(v.Problem)
	}
	text := fmt.Sprintf("%s: %s", name, groups.LagText(v.Lag, v.unread != "" || v.partial))
	lag, age := strconv.FormatUint(v.Lag, 10), "0s"
	if v.Age != nil {
		text += fmt.Sprintf(", %.1f s behind", *v.Age)
		age = decimal(*v.Age) + "s"
	}
	if v.unread != "" || v.partial {
		lag = undetermined
	}
	if v.unread != "" || v.partial || v.unknown != "" {
		age = undetermined
	}
	if v.Worst != "" {
		text += ", most in " + v.Worst
	}
	if v.Problem != "" {
		text += ", " + clean(v.Problem)
	}
	return fmt.Sprintf("%s | lag=%s;%v;%v;0 age=%s;%v;%v;0", text, lag, &l.warn, &l.crit, age, &l.warnAge, &l.critAge)
}
