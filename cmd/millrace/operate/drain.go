package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Drain is the command drain.
var Drain = cli.Command{
	Name:    "drain",
	Summary: "Stop a broker gracefully",
	Help: "Drains the broker as SIGTERM does, and reports the remaining clients, unacknowledged messages, consumers and " +
		"members on stderr until it has stopped.\n" +
		"--status only reports progress. A supervisor may restart a drained broker.\n" +
		"# Stages\n" +
		"For drain.grace, the broker keeps serving while /readyz returns 503. It then refuses new connections and " +
		"messages, acknowledges those it has, and asks its clients to leave. They release unstarted messages, settle and " +
		"commit the rest, and disconnect. After drain.timeout, the remaining clients are disconnected. Clients reconnect " +
		"when a broker is back at the address.",
	Examples: "millrace drain --status       # the state and the remaining clients\n",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		status := fs.Bool("status", false, "report progress without starting a drain")
		return func(ctx context.Context, c *cli.Call) error {
			if *status {
				return withNode(ctx, c, func(cl *client.Client) error { return drainStatus(ctx, c, cl) })
			}
			ctx, gone := context.WithCancelCause(ctx)
			defer gone(nil)
			hooks := client.Hooks{Disconnected: func(string, error, time.Duration) { gone(errGone) }}
			return withNode(ctx, c, func(cl *client.Client) error { return drain(ctx, c, cl) }, client.WithHooks(hooks))
		}
	},
}

// drainFacts is the JSON form of a drain's progress. The names are stable.
type drainFacts struct {
	State       string  `json:"state"` // serving, grace, draining or gone
	Connections uint32  `json:"connections"`
	Unanswered  uint32  `json:"unanswered"`
	Consumers   uint32  `json:"consumers"`
	Memberships uint32  `json:"memberships"`
	LeftSeconds float64 `json:"left_seconds"` // until the remaining clients are disconnected
}

func drainFactsOf(m *adminwire.DrainReply) drainFacts {
	return drainFacts{m.State.String(), m.Connections, m.Unanswered, m.Consumers, m.Memberships, float64(m.LeftMillis) / 1000}
}

// drainStatus prints how far the broker's drain has got, without starting one.
func drainStatus(ctx context.Context, c *cli.Call, cl *client.Client) error {
	ctx, cancel := c.Deadline(ctx)
	defer cancel()
	var reply adminwire.DrainReply
	if err := raw.Of(cl).Ask(ctx, protocol.OpDrain, "", &adminwire.Drain{}, &reply); err != nil {
		return err
	}
	return c.Object(drainFactsOf(&reply), nil)
}

const (
	drainLook = 50 * time.Millisecond // polling interval
	drainTell = time.Second           // between two lines, unless something changed
)

// errGone means that the broker closed this connection, which it closes last.
var errGone = errors.New("the broker is gone")

// drain starts a graceful stop of the broker, and polls until the broker has gone. The broker closes this connection
// last, so losing it after the first answer means success. Progress is printed when the state changes, and otherwise
// once a second.
func drain(ctx context.Context, c *cli.Call, cl *client.Client) error {
	ask := adminwire.Drain{Begin: true}
	var last adminwire.DrainReply
	lastNotice := time.Time{}
	began := c.Now()
	for {
		var reply adminwire.DrainReply
		err := raw.Of(cl).Ask(ctx, protocol.OpDrain, "", &ask, &reply)
		if err != nil {
			// After the first answer, a closed connection means that the broker has stopped. A request in flight sees
			// that as an unknown outcome, before the disconnect hook has cancelled ctx.
			if !ask.Begin && (errors.Is(context.Cause(ctx), errGone) || errors.Is(err, protocol.UnknownOutcome)) {
				break
			}
			return err
		}
		if ask.Begin || reply.State != last.State || c.Now().Sub(lastNotice) >= drainTell {
			lastNotice = c.Now()
			c.Notice("%s", drainLine(&reply))
		}
		last, ask.Begin = reply, false
		_ = concurrent.Sleep(ctx, drainLook) // the next request reports a cancellation
	}
	facts := drainFactsOf(&last)
	facts.State = "gone"
	if last.Connections > 0 {
		c.Notice("%s remained when it stopped", cli.Plural(int(last.Connections), "connection"))
	}
	took := c.Now().Sub(began).Round(time.Millisecond)
	c.Notice("the broker has drained after %s: it is writing its final state and stopping", took)
	if forPeople(c) {
		return nil
	}
	return c.Object(facts, nil)
}

// forPeople reports whether the output format is text.
func forPeople(c *cli.Call) bool { return c.Output != cli.OutputJSON && c.Output != cli.OutputCSV }

func drainLine(m *adminwire.DrainReply) string {
	line := fmt.Sprintf("%s: %s, %d unanswered, %s, %s", m.State, cli.Plural(int(m.Connections), "connection"), m.Unanswered,
		cli.Plural(int(m.Consumers), "consumer"), cli.Plural(int(m.Memberships), "member"))
	if m.State == adminwire.DrainLeaves {
		line += fmt.Sprintf("; remaining clients are disconnected in %s", (time.Duration(m.LeftMillis) * time.Millisecond).Round(100*time.Millisecond))
	}
	return line
}
