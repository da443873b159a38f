package backup

import (
	"context"
	"errors"
	"flag"

	"github.com/millrace-mq/millrace/broker/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// Cluster is the command cluster backup.
var Cluster = cli.Command{
	Name:    "cluster backup",
	Args:    "[FILE | -]",
	MinArgs: 0, MaxArgs: 1,
	Summary: "Back up a running cluster through any of its nodes",
	Help: "# What is backed up\n" +
		"It needs the admin right, and writes the same kind of archive as backup: all partitions as of one moment, " +
		"committed data only, with everything that was acknowledged before it started.\n" +
		usersHelp +
		"# During the backup\n" +
		"Every partition needs a leader at the start, and appends pause for two round trips between the nodes. Later " +
		"changes of leader do not matter. The backup fails if a node stops before its files have been read.\n" +
		"# Restoring\n" +
		"restore makes a standalone broker's directory of it, and cluster init makes that the first node of a new " +
		"cluster. topics restore brings one topic back into a running cluster.\n" +
		followHelp +
		"# Output and exit codes\n" +
		"They are the same as those of backup.",
	Prepare: `unset MILLRACE_USER MILLRACE_PASSWORD_FILE; millrace dev --nodes 3 -q --port-file nodes.json & dev=$!; trap 'kill $dev; wait $dev' EXIT
until [ -e nodes.json ]; do kill -0 $dev; sleep 0.02; done
export MILLRACE_ADDR=$(grep -o '"client":"[^"]*' nodes.json | tail -1 | cut -d'"' -f4); millrace produce orders hi -q`,
	Examples: "millrace cluster backup cluster.tar --rate 50MiB # then: millrace restore cluster.tar DIR",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o backup.Options
		backupFlags(fs, &o)
		return longRunning(func(ctx context.Context, c *cli.Call) error {
			if err := checkFlags(fs, &o, c.Args); err != nil {
				return err
			}
			from, disconnect, err := backup.FromCluster(ctx, envOf(c), c.Addr, o)
			if err != nil {
				return err
			}
			err = backUpTo(ctx, c, from, c.Args, o)
			return errors.Join(err, disconnect())
		})
	},
}
