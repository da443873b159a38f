package main

import (
	"context"
	"flag"
	"io"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
)

var verifyCommand = cli.Command{
	Name:    "verify",
	Offline: true,
	Args:    "DIR",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Check every byte of a data directory",
	Help: "# What is checked\n" +
		"DIR is a data directory, or one topic or partition in it. The command checks every frame's checksum, the order " +
		"of frames, manifests, indexes and checkpoints. Every topic must have readable settings and all of its " +
		"partitions. Nothing is changed. A data directory that a broker holds is refused.\n" +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"ok","partitions","segments","archived","frames","records","bytes","damage":[{"file","pos","from","to","kind"}],"notes":[]}; ` +
		"from and to are the offsets [from, to) that cannot be read, with to = from if the end is unknown. Notes are " +
		"conditions that the next start corrects.\n" +
		"Exit code 6 when there is damage; millrace repair shows what is lost and accepts the loss.",
	Prepare:  `millrace produce orders hi -q; rm -rf restored orders.tar; millrace backup data orders.tar --topic orders -q; millrace restore orders.tar restored -q`,
	Examples: `millrace verify restored # every byte; exit code 6 when there is damage`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			facts, err := inspect.Verify(ctx, c, c.Args[0])
			if err != nil {
				return err
			}
			if err := c.Object(facts, func(w io.Writer) { inspect.PrintReport(w, facts) }); err != nil || facts.OK {
				return err
			}
			return cli.WithCode(cli.ExitDamage, nil)
		}
	},
}
