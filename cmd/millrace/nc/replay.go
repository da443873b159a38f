package nc

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
)

// replayFacts is what nc replay prints.
type replayFacts struct {
	Session string `json:"session"`
	Same    bool   `json:"same"`
	session.ReplayResult
	Differences []session.Difference `json:"differences,omitempty"`
}

// Replay is nc replay.
var Replay = cli.Command{
	Name: "nc replay",
	Args: "SESSION", MinArgs: 1, MaxArgs: 1,
	Summary: "Replay a recorded session and compare the responses",
	Help: "# Use a test broker\n" +
		"The session's messages are published again, so use a test broker, preferably a fresh one. Group epochs are sent " +
		"as recorded, so a session with a group needs a fresh broker. A request with no recorded response counts as a " +
		"difference: stop the clients before the tap.\n" +
		"# What is sent\n" +
		"Each client frame is sent once the responses recorded before it have arrived. New handles, leases, tickets and " +
		"producer IDs replace the recorded ones, and times are shifted by the age of the recording. Sessions hold no " +
		"reusable credentials, so clients that authenticated use --user or --token-file. Delivered messages are compared " +
		"one by one, regardless of framing.\n" +
		"# Comparing responses\n" +
		"With --expect, differences are reported and the exit code is 1. Times, IDs and machine-dependent fields may " +
		"differ. So may offsets and counts, unless --strict is given, which needs a broker without the session's topics " +
		"and groups.",
	Prepare:  oneSession,
	Examples: "millrace nc replay session.mrs --expect # fail if a response differs",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		expect := fs.Bool("expect", false, "compare, and exit 1 when something differs")
		strict := fs.Bool("strict", false, "offsets and counts have to be the same, too")
		return func(ctx context.Context, c *cli.Call) error {
			in, err := os.Open(c.Args[0])
			if err != nil {
				return openError(err)
			}
			defer func() { _ = in.Close() }() // opened read-only
			r, err := session.Replay(ctx, in, session.ReplayOptions{Dial: c.Dial, Patience: c.Patience(), Places: *strict, Now: c.Now, Login: c.Authenticate})
			if err != nil {
				return damaged(err)
			}
			facts := replayFacts{Session: c.Args[0], Same: len(r.Differences) == 0, ReplayResult: r}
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
