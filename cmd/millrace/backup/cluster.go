package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
	"github.com/millrace-mq/millrace/protocol/rpc"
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
		var o backupOptions
		o.define(fs)
		return func(ctx context.Context, c *cli.Call) error {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			if err := o.check(fs, c.Args); err != nil {
				return err
			}
			cl, err := verb.Open(ctx, c)
			if err != nil {
				return err
			}
			all := newConnections(ctx, c, cl)
			if o.follow != "" {
				from := clusterSource{cl: cl, reader: all, users: !o.noUsers, now: c.Now}
				return errors.Join(follow(ctx, c, from.cut, clusterName(c.Addr), &o), all.close())
			}
			report, err := backupCluster(ctx, c, all, &o)
			if err = errors.Join(err, all.close()); err != nil {
				return err
			}
			return printBackup(c, report)
		}
	},
}

// renewEvery is well below the minute after which the nodes release a backup's files.
const renewEvery = 10 * time.Second

// handOverTime is how long a leader gets to hand over a damaged replica.
const handOverTime = 2 * time.Second

// backupCluster writes a backup of a cluster to the file c.Args[0]. If a leader's replica turns out to be damaged, its
// node hands the partition to another replica, so the backup waits briefly and starts once more. A pipe or standard
// output cannot be rewritten, so the user is told to run the backup again instead.
func backupCluster(ctx context.Context, c *cli.Call, cl rpc.Asker, o *backupOptions) (*Report, error) {
	report, err := archiveCluster(ctx, c, cl, o)
	if !errors.Is(err, errRebuilding) {
		return report, err
	}
	info, failed := os.Stat(c.Args[0])
	if isStream := c.Args[0] == "-" || failed == nil && !info.Mode().IsRegular(); isStream {
		return nil, fmt.Errorf("%w; run the backup again", err)
	}
	warn(c, "%v; starting again", err)
	if err := concurrent.Sleep(ctx, handOverTime); err != nil {
		return nil, err
	}
	return archiveCluster(ctx, c, cl, o)
}

// archiveCluster makes one attempt at a cluster's backup: the nodes hold their files as of one moment, and these are
// copied into an archive. Any damage is reported to the node that has the file, so that it can rebuild its replica,
// whether the damage stopped the copy or was allowed.
func archiveCluster(ctx context.Context, c *cli.Call, cl rpc.Asker, o *backupOptions) (report *Report, err error) {
	m, err := cutCluster(ctx, cl, clusterinfo.BackupRequest{Users: !o.noUsers, Topics: o.topics}, c.Now)
	if err != nil {
		return nil, err
	}
	m.setLevel(levelOfCluster(ctx, cl))
	report, err = writeArchive(ctx, c, c.Args[0], m, o)
	for i := range report.Damage { // with --allow-damage
		if told := m.reportDamage(ctx, &report.Damage[i]); errors.Is(told, errRebuilding) {
			report.note("%v", told)
		}
	}
	return report, errors.Join(m.reportDamage(ctx, err), m.close())
}

// keepHeld keeps the nodes holding the files of the backup id, which they would otherwise release after a minute. It
// renews the backup until the returned function is called, which tells the nodes to release the files.
func keepHeld(ctx context.Context, cl rpc.Asker, id uint64) (end func()) {
	tell := func(action clusterinfo.BackupAction) func(context.Context) {
		return func(ctx context.Context) {
			_ = cl.Ask(ctx, protocol.OpBackupRead, "", &clusterinfo.BackupRead{Backup: id, Action: action}, nil) // the hold expires, which fails any later read
		}
	}
	return keepAlive(ctx, tell(clusterinfo.BackupRenew), tell(clusterinfo.BackupEnd))
}

// keepAlive calls renew regularly until the returned function is called, which calls release even if ctx has ended.
func keepAlive(ctx context.Context, renew, release func(context.Context)) (end func()) {
	renewing, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for concurrent.Sleep(renewing, renewEvery) == nil {
			renew(renewing)
		}
	})
	return func() {
		stop()
		running.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		release(ctx)
	}
}
