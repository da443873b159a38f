package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/pace"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// Cluster is the command cluster backup.
var Cluster = cli.Command{
	Name:    "cluster backup",
	Args:    "FILE | -",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Back up a running cluster through any of its nodes",
	Help: "It needs the admin right, and writes the same kind of archive as backup: all partitions as of one moment, committed data only, " +
		"with everything that was acknowledged before it started. Every partition needs a leader at the start, and appends pause for two round trips between the nodes. " +
		"Later changes of leader do not matter, but it fails if a node stops whose files it has yet to read.\n" +
		"The archive includes users, tokens and rules with their password keys, unless --no-users is given. " +
		"restore makes a standalone broker's directory of it, and cluster init makes that the first node of a new cluster. topics restore brings one topic back into a running cluster.\n" +
		"Its output and exit codes are those of backup.",
	Prepare: `unset MILLRACE_USER MILLRACE_PASSWORD_FILE; millrace dev --nodes 3 -q --port-file nodes.json & dev=$!; trap 'kill $dev; wait $dev' EXIT
until [ -e nodes.json ]; do kill -0 $dev; sleep 0.02; done
export MILLRACE_ADDR=$(grep -o '"client":"[^"]*' nodes.json | tail -1 | cut -d'"' -f4); millrace produce orders hi -q`,
	Examples: "millrace cluster backup cluster.tar --rate 50MiB # then: millrace restore cluster.tar DIR",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o backupOptions
		o.define(fs)
		fs.BoolVar(&o.noUsers, "no-users", false, "leave out users, tokens and rules")
		return func(ctx context.Context, c *cli.Call) error {
			cl, err := verb.Open(ctx, c)
			if err != nil {
				return err
			}
			report, err := backupCluster(ctx, c, cl, &o)
			if err = errors.Join(err, cl.Close()); err != nil {
				return err
			}
			return printBackup(c, report)
		}
	},
}

// renewEvery is well below the minute after which the nodes release a backup's files.
const renewEvery = 10 * time.Second

// backupCluster copies a cluster to c.Args[0].
func backupCluster(ctx context.Context, c *cli.Call, cl clusterinfo.Asker, o *backupOptions) (report *Report, err error) {
	began := c.Now()
	var held clusterinfo.Backup
	if err := cl.Ask(ctx, protocol.OpClusterBackup, "", &clusterinfo.BackupRequest{Users: !o.noUsers, Topics: o.topics}, &held); err != nil {
		return nil, err
	}
	defer keepHeld(ctx, cl, held.ID)()
	tree, err := openRemote(ctx, cl, &held)
	if err != nil {
		return nil, err
	}
	s := &snapshot{tree: tree, now: c.Now}
	defer func() { err = errors.Join(err, s.release()) }()
	if err := s.take(ctx); err != nil {
		return nil, err
	}
	if backupfile.Exists(tree, guard.File) {
		if s.access, err = sealed.ReadFile(tree, guard.File); err != nil {
			return nil, err
		}
	}
	cut := time.Unix(0, int64(held.Cut)).UTC()
	report = &Report{File: c.Args[0], Cut: cut, Partitions: []PartitionCopy{}, Damage: []Damage{}, Notes: []string{}}
	if s.access != nil {
		report.note("the archive holds users, tokens and rules with their password keys; store it securely")
	}
	p := c.StartProgress("backup", "bytes", s.total())
	defer p.Finish()
	err = write(c, report.File, func(w io.Writer) error {
		cp := copier{snapshot: s, allow: o.allow, report: report, w: newWriter(w, began, pace.New(float64(o.rate), c.Now), p.Add)}
		return cp.copy(ctx, backupfile.Head{Format: backupfile.ClusterFormat, Level: levelOfCluster(ctx, cl), Created: began.UTC(), Cut: cut, Node: fmt.Sprintf("%016x", held.Cluster)})
	})
	report.Seconds = c.Now().Sub(began).Seconds()
	return report, err
}

// keepHeld renews a backup until the returned function is called, which ends it.
func keepHeld(ctx context.Context, cl clusterinfo.Asker, id uint64) (end func()) {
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
		for sleep.For(renewing, renewEvery) == nil {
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
