package nc

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/replay"
)

// replayFacts is what nc replay prints.
type replayFacts struct {
	Session string `json:"session"`
	Same    bool   `json:"same"`
	replay.Result
	Differences []replay.Difference `json:"differences,omitempty"`
}

// Replay is nc replay.
var Replay = cli.Command{
	Name: "nc replay",
	Args: "SESSION", MinArgs: 1, MaxArgs: 1,
	Summary: "Send the clients' half of a session to a broker again, and compare the answers",
	Help: "Each frame of a client is sent when the answers that were recorded before it have come. Handles, leases, tickets and producer ids of this run take the place of the recorded ones, and times are moved by the age of the recording. Where clients of the session said who they are, they are who --user or --token-file say now: no session holds a token or a proof that could be used again. " +
		"Messages of a subscription are compared one by one, however they were cut into frames and runs.\n" +
		"With --expect answers that are not as recorded are told, and the exit code is 1. Fields that may differ are in a table: times, ids, what depends on the machine, and offsets and counts unless --strict is given, with which a broker without the session's topics and groups answers alike to the last number.\n" +
		"What the session published is published again, and a reader gets that too: use a broker that may be written to, best a new one. Epochs of groups are sent as recorded, so a session with a group needs a new one. " +
		"A request whose answer the recording ended before counts as a difference: stop the clients before the tap.",
	Prepare:  oneSession,
	Examples: `millrace nc replay session.mrs --expect # the same answers as when it was recorded?`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		expect := fs.Bool("expect", false, "compare, and exit 1 when something differs")
		strict := fs.Bool("strict", false, "offsets and counts have to be the same, too")
		return func(ctx context.Context, c *cli.Call) error {
			in, err := os.Open(c.Args[0])
			if err != nil {
				return openError(err)
			}
			defer func() { _ = in.Close() }() // it was read only
			r, err := replay.Run(ctx, in, replay.Options{Dial: c.Dial, Patience: c.Patience(), Places: *strict, Now: c.Now, Login: c.Authenticate})
			if err != nil {
				return damaged(err)
			}
			facts := replayFacts{Session: c.Args[0], Same: len(r.Differences) == 0, Result: r}
			if *expect {
				facts.Differences = r.Differences
			}
			err = c.Object(facts, func(w io.Writer) {
				for _, d := range facts.Differences {
					fmt.Fprintf(w, "connection %d, %s: %s %s: recorded %s, got %s\n", d.Connection, d.Answer, cli.Printable(d.What), d.Field, cli.Printable(d.Recorded), cli.Printable(d.Got))
				}
				fmt.Fprintf(w, "%s, %s sent, %s compared, %d masked, %s\n", cli.Plural(r.Connections, "connection"), cli.Plural(r.Sent, "frame"), cli.Plural(r.Compared, "answer"),
					r.Masked, cli.Plural(len(r.Differences)+r.Omitted, "difference"))
			})
			if err == nil && *expect && !facts.Same {
				return cli.WithCode(cli.ExitRuntime, nil)
			}
			return err
		}
	},
}
