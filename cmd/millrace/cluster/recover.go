package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Recover is the command cluster recover.
var Recover = cli.Command{
	Name:    "cluster recover",
	Offline: true,
	Summary: "Continue a cluster on one node after a majority is lost for good",
	Help: "# Steps\n" +
		"Stop all surviving nodes first. Without --accept-loss it changes nothing, and prints how far each partition and " +
		"the metadata survive. Whatever was acknowledged after that is lost.\n" +
		"With --accept-loss the directory becomes the only member. Start it as before, and let new or erased nodes join " +
		"it. The former members are locked out.\n" +
		"# If several nodes survive\n" +
		"Run it on one directory only. If other nodes survive, copy or mount their directories and name them with " +
		"--from: the most recent undamaged copy of each partition is taken, and the damaged copies are listed. It " +
		"deletes no message, keeps what it replaces in before-recovery-ID/, and can be repeated after a crash.\n" +
		"# JSON output\n" +
		"With -o json: " +
		`{"cluster","node","outcome","kept","former_members":[{"id","peer","running"}],"metadata":{"from","changed","topics","damaged_copies"},"partitions":[{"topic","partition","from","start","end","last","damage","replicas","damaged_copies":[{"from","newer","end","last","damage"}]}]}.`,
	Prepare: "rm -rf survivor; millrace cluster init --data-dir survivor -q",
	Examples: `millrace cluster recover --data-dir survivor # what would be lost
millrace cluster recover --data-dir survivor --accept-loss # make it the only member`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		load := serve.ConfigFlags(fs, nil)
		var o cluster.RecoverOptions
		var others cli.List
		fs.BoolVar(&o.AcceptLoss, "accept-loss", false, "recover, and give up what only the lost nodes had")
		fs.BoolVar(&o.AllowEmpty, "allow-empty", false, "let partitions of which no copy survives start empty")
		fs.Var(&others, "from", "also use the data `DIR` of another stopped survivor; repeatable")
		return func(ctx context.Context, c *cli.Call) (err error) {
			cfg, err := load(c)
			if err != nil {
				return err
			}
			if o.AcceptLoss {
				verb.WarnOfOwner(c, cfg.Storage.DataDir)
			}
			if o.TLS, err = serve.OfflinePeerTLS(cfg); err != nil {
				return cli.WithCode(cli.ExitConfig, fmt.Errorf("cluster.tls_ca: %w", err))
			}
			o.TLSOptional = cfg.Cluster.TLSMode == "optional"
			var dirs []cluster.Directory
			for _, name := range append([]string{cfg.Storage.DataDir}, others...) {
				if _, err := os.Stat(name); err != nil { // vfs.OS would create it
					return cli.WithCode(cli.ExitNotFound, fmt.Errorf("data directory: %w", err))
				}
				disk, failed := vfs.OS(name)
				if failed != nil {
					return fmt.Errorf("data directory: %w", failed)
				}
				defer func() { err = errors.Join(err, disk.Close()) }()
				dirs = append(dirs, cluster.Directory{Name: name, Disk: disk})
			}
			o.Directory, o.Others, o.Now = dirs[0], dirs[1:], func() int64 { return c.Now().UnixNano() }
			r, err := cluster.Recover(ctx, o)
			if r == nil {
				return err
			}
			return errors.Join(c.Object(r, func(w io.Writer) { printRecovery(w, r, o.Name) }), err)
		}
	},
}

// printRecovery prints the text form of cluster recover: how far each partition survives, the damaged copies that were
// not used, what may be lost, and whether dir was changed.
func printRecovery(w io.Writer, r *cluster.Recovery, dir string) {
	dir = cli.Printable(dir)
	if r.Outcome == cluster.Alone {
		fmt.Fprintf(w, "%s is already the only member of cluster %s; nothing was changed\n", dir, r.Cluster)
		return
	}
	when := func(t time.Time) string {
		if t.IsZero() {
			return "-"
		}
		return t.Format("2006-01-02T15:04:05.000Z07:00")
	}
	if len(r.Partitions) > 0 {
		table := cli.NewTextTable()
		table.Add([]string{"PARTITION", "LAST OFFSET", "LAST APPEND", "COPY"})
		for _, p := range r.Partitions {
			last, from := "-", p.From
			if p.End > 0 {
				last = strconv.FormatUint(p.End-1, 10)
			}
			if from == "" {
				from = "NONE; its replicas are on " + strings.Join(p.Replicas, ", ")
			}
			if p.Damage != "" {
				from += " (DAMAGED: " + p.Damage + ")"
			}
			table.Add([]string{fmt.Sprintf("%s/%d", p.Topic, p.Partition), last, when(p.Last), cli.Printable(from)})
		}
		fmt.Fprint(w, table, "\n")
	}
	// printUnused describes a damaged copy. The metadata has no offsets to show.
	printUnused := func(name string, d cluster.DamagedCopy, offsets bool) {
		kind, reach := "a damaged copy", "its end is unknown"
		if d.Newer {
			kind = "a NEWER, damaged copy"
		}
		if offsets && d.End > 0 {
			reach = fmt.Sprintf("it reaches at least offset %d, appended %s", d.End-1, when(d.Last))
		} else if !d.Last.IsZero() {
			reach = "it reaches at least " + when(d.Last)
		}
		fmt.Fprintf(w, "not used: %s of %s in %s; %s (%s)\n", kind, cli.Printable(name), cli.Printable(d.From), reach, cli.Printable(d.Damage))
	}
	for _, p := range r.Partitions {
		for _, d := range p.Unused {
			printUnused(fmt.Sprintf("%s/%d", p.Topic, p.Partition), d, true)
		}
	}
	for _, d := range r.Metadata.Unused {
		printUnused("the metadata", d, false)
	}
	// Say what may be lost, and which nodes are locked out.
	fmt.Fprintln(w, "may be lost: messages, acks, commits and delayed messages after each partition's last append")
	if n := r.Empty(); n > 0 {
		fmt.Fprintf(w, "lost: all of %s without a copy\n", cli.Plural(n, "partition"))
	}
	since := "the cluster was founded"
	if !r.Metadata.Changed.IsZero() {
		since = when(r.Metadata.Changed)
	}
	fmt.Fprintf(w, "may be lost: changes of topics, queues and users after %s (%s in %s)\n", since, cli.Plural(r.Metadata.Topics, "topic"), cli.Printable(r.Metadata.From))
	for _, m := range r.Former {
		running := ""
		if m.Running {
			running = ", which is STILL RUNNING"
		}
		fmt.Fprintf(w, "locked out: node %s at %s%s\n", m.ID, cli.Printable(m.Peer), running)
	}
	if r.Outcome == cluster.Previewed {
		fmt.Fprintf(w, "\nnothing was changed; with --accept-loss, %s becomes the only member of cluster %s\n", dir, r.Cluster)
		return
	}
	fmt.Fprintf(w, "\n%s is now the only member of cluster %s; start it, and let empty nodes join it with --join\nreplaced files are in %s/%s\n", dir, r.Cluster, dir, r.Kept)
}
