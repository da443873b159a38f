package cluster

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Init is the command cluster init.
var Init = cli.Command{
	Name:    "cluster init",
	Offline: true,
	Summary: "Make a data directory the first node of a cluster",
	Help: "# Steps\n" +
		"Works on an empty directory, or on that of a stopped standalone broker, whose topics, queues and users become " +
		"the cluster's. No message is rewritten.\n" +
		"Run it on one directory only, start that node with --peer, and start the others on empty directories with " +
		"--peer and --join. Partitions get their other replicas when the third node has joined.\n" +
		"# Make a backup first\n" +
		"It cannot be undone: the directory no longer opens as a standalone broker's, or with a version that has no " +
		"clustering.",
	Prepare:  "rm -rf first",
	Examples: "millrace cluster init --data-dir first # then: millrace server --data-dir first --peer HOST:PORT",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		load := serve.ConfigFlags(fs, nil)
		return func(_ context.Context, c *cli.Call) error {
			cfg, err := load(c)
			if err != nil {
				return err
			}
			dir := cfg.Storage.DataDir
			verb.WarnOfOwner(c, dir)
			disk, err := vfs.OS(dir)
			if err != nil {
				return fmt.Errorf("data directory: %w", err)
			}
			if err := backupfile.RefuseUnfinishedRestore(disk); err != nil {
				return errors.Join(fmt.Errorf("data directory %s: %w", dir, err), disk.Close())
			}
			id, topics, err := cluster.Init(disk, func() int64 { return c.Now().UnixNano() }, cfg.Topic.Replicas)
			if errors.Is(err, vfs.ErrLocked) {
				err = fmt.Errorf("a broker is using it, stop it first: %w", err)
			}
			if err = errors.Join(err, disk.Close()); err != nil {
				return fmt.Errorf("data directory %s: %w", dir, err)
			}
			facts := struct {
				Cluster string `json:"cluster"`
				Topics  int    `json:"topics"`
			}{meta.NodeID(id).String(), topics}
			return c.Object(facts, func(w io.Writer) {
				fmt.Fprintf(w, "%s is the first node of cluster %s, with %s\n", cli.Printable(dir), facts.Cluster, cli.Plural(topics, "topic"))
			})
		}
	},
}

// prepareCluster starts a cluster for the test that runs the examples.
const prepareCluster = `unset MILLRACE_USER MILLRACE_PASSWORD_FILE; millrace dev --nodes 3 -q --port-file nodes.json & dev=$!; trap 'kill $dev; wait $dev' EXIT
until [ -e nodes.json ]; do kill -0 $dev; sleep 0.02; done
node=$(grep -o '"client":"[^"]*' nodes.json | tail -1 | cut -d'"' -f4); export MILLRACE_ADDR=$node; millrace topics create orders`

// Status is the command cluster status.
var Status = cli.Command{
	Name:    "cluster status",
	Args:    "[TOPIC]",
	MaxArgs: 1,
	Summary: "Show the nodes of a cluster, and the leaders and replicas of partitions",
	Help: "# What is shown\n" +
		"Any node answers, also without a quorum, with what it can learn from the nodes that it reaches.\n" +
		"With a topic, it lists all partitions of that topic. Without one, it lists the partitions that are moving, have " +
		"no leader, or have a replica that is not in sync.\n" +
		"It also says whether the data can return to the previous release, which partitions depend on one zone, and how " +
		"long each node that is catching up still needs. With -o json, the fields upgrade, previous_release and " +
		"can_return say whether you can roll back.\n" +
		"# States of a replica\n" +
		"A replica is the leader, in-sync, behind (catching up), copying (receiving a snapshot), joining (not yet a " +
		"voter), disk-full, damaged, rebuilding, down, or no-leader; one that is moving away is also leaving. Its lag " +
		"counts frames.",
	Prepare: prepareCluster,
	Examples: `millrace cluster status # nodes, and partitions that need attention
millrace cluster status orders -o json # leader, term and replicas of each partition`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			topic := strings.Join(c.Args, "")
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				ctx, cancel := c.Deadline(ctx)
				defer cancel()
				s, err := adminwire.AskStatus(ctx, raw.Of(cl), topic)
				if err != nil {
					return verb.Advise(ctx, c, cl, topic, err)
				}
				return c.Object(s, func(w io.Writer) { printClusterStatus(w, s) })
			})
		}
	},
}

// printClusterStatus prints the text form of cluster status: a summary, a table of the nodes, a table of the listed
// partitions, and the problems of replicas.
func printClusterStatus(w io.Writer, s *adminwire.Status) {
	// Print the summary.
	metadata := "metadata has NO LEADER"
	if s.Metadata.Leader != "" {
		metadata = fmt.Sprintf("metadata led by %s in term %d", cli.Printable(s.Metadata.Leader), s.Metadata.Term)
	}
	fmt.Fprintf(w, "cluster %s, %s\n%s, %d without a leader, %d under-replicated", s.Cluster, metadata, cli.Plural(s.Total, "partition"), s.WithoutLeader, s.UnderReplicated)
	if s.Moving > 0 {
		fmt.Fprintf(w, ", %d moving", s.Moving)
	}
	if s.Balancing != "" {
		fmt.Fprintf(w, "\nbalancing: %s", cli.Printable(s.Balancing))
	}
	fmt.Fprintf(w, "\nupgrade: %s", cli.Printable(adminwire.UpgradeState(s.Upgrade).Describe(s.PreviousRelease)))
	if s.Stale {
		fmt.Fprint(w, "\nthis node cannot reach a majority: its members and placements may be out of date")
	}
	printCriticalZones(w, s)
	fmt.Fprint(w, "\n\n")
	// Print the table of nodes. add appends a row, with a dash for each empty cell.
	add := func(table *cli.TextTable, cells ...string) {
		for i, cell := range cells {
			cells[i] = cli.Printable(cell)
			if cell == "" {
				cells[i] = "-"
			}
		}
		table.Add(cells)
	}
	nodes := cli.NewTextTable()
	add(nodes, "NODE", "CLIENT", "PEER", "ZONE", "VERSION", "LEADERS", "REPLICAS", "STATE")
	for _, n := range s.Nodes {
		state := "up"
		if !n.Up {
			state = "down: " + n.Error
		} else if n.Unfit != "" {
			state = "up, unfit to lead: " + n.Unfit
		}
		if clock := n.WallClock(); clock.State == adminwire.ClockDisputed {
			state += ", clock disputed (" + clock.Difference() + ")"
		} else if clock.Suspect() {
			// n.Unfit has already named the clock, so only the difference is added.
			state += ", " + clock.Difference()
		} else if clock.State == adminwire.ClockUnconfirmed {
			state += ", clock unconfirmed"
		}
		if n.Holds {
			state += ", upgrade.hold set"
		}
		if n.Removing {
			state = fmt.Sprintf("removing (%s left), %s", cli.Plural(n.Leaving, "replica"), state)
		}
		add(nodes, n.ID, n.Client, n.Peer, n.Zone, n.Version, strconv.Itoa(n.Leaders), strconv.Itoa(n.Replicas), state)
	}
	fmt.Fprint(w, nodes)
	for _, n := range s.Nodes {
		if p := adminwire.CopyProgressOf(&n); p != nil {
			fmt.Fprintf(w, "catching up: %s %s\n", cli.Printable(cmp.Or(n.Client, n.ID)), describeCopying(p))
		}
	}
	for _, link := range s.CutLinks {
		fmt.Fprintln(w, "cut link:", cli.Printable(link))
	}
	// Print the table of partitions. The replicas' problems come last, also if there is no table.
	defer printReplicaProblems(w, s)
	if len(s.Partitions) == 0 {
		return
	}
	partitions := cli.NewTextTable()
	add(partitions, "PARTITION", "LEADER", "TERM", "COMMIT", "FOLLOWERS")
	for _, p := range s.Partitions {
		var followers []string
		for _, r := range p.Replicas {
			switch {
			case r.State == adminwire.Leader:
			case r.DiskFull && (r.State == adminwire.InSync || r.State == adminwire.Behind):
				followers = append(followers, fmt.Sprintf("%s disk-full (lag %d)", r.Client, r.Lag))
			case r.Lag > 0:
				followers = append(followers, fmt.Sprintf("%s %s (lag %d)", r.Client, r.State, r.Lag))
			default:
				followers = append(followers, fmt.Sprintf("%s %s", r.Client, r.State))
			}
		}
		for _, r := range p.Leaving {
			followers = append(followers, r.Client+" leaving")
		}
		add(partitions, fmt.Sprintf("%s/%d", p.Topic, p.Partition), p.Leader, fmt.Sprint(p.Term), fmt.Sprint(p.Commit), strings.Join(followers, ", "))
	}
	fmt.Fprint(w, "\n", partitions)
	if s.More {
		fmt.Fprintln(w, "more partitions need attention; name a topic to see all of its partitions")
	}
}

// describeCopying says how far a node has caught up, and how long the rest will take.
func describeCopying(p *adminwire.CopyProgress) string {
	held := p.BytesTotal - p.BytesLeft
	text := fmt.Sprintf("has %s of %s (%d%%)", cli.HumanSize(int64(held)), cli.HumanSize(int64(p.BytesTotal)), 100*held/max(p.BytesTotal, 1))
	if p.SecondsLeft == 0 {
		return text + "; the remaining time is not known yet"
	}
	left := time.Duration(min(p.SecondsLeft, math.MaxInt32)) * time.Second
	return fmt.Sprintf("%s; about %s left at %s/s", text, cli.HumanSpan(left), cli.HumanSize(int64(p.BytesPerSecond)))
}

// printCriticalZones warns about the metadata group and the partitions that would lose their majority of replicas if
// one zone failed. The status may name only some of these partitions, so the rest are given as a count.
func printCriticalZones(w io.Writer, s *adminwire.Status) {
	if zone := s.Metadata.CriticalZone; zone != "" {
		fmt.Fprintf(w, "\nnotice: the metadata group would lose its majority with zone %s; cluster.balance = on corrects that", cli.Printable(zone))
	}
	if s.ZoneDependent == 0 {
		return
	}
	fmt.Fprintf(w, "\nnotice: the loss of one zone can stop %s; cluster.balance = on or cluster move corrects that", cli.Plural(s.ZoneDependent, "partition"))
	named := map[string]string{}
	maps.Copy(named, s.ZoneExamples)
	for _, p := range s.Partitions {
		if p.CriticalZone != "" {
			named[fmt.Sprintf("%s/%d", p.Topic, p.Partition)] = p.CriticalZone
		}
	}
	for _, name := range slices.Sorted(maps.Keys(named)) {
		fmt.Fprintf(w, "\n  %s needs zone %s for its majority", cli.Printable(name), cli.Printable(named[name]))
	}
	if more := s.ZoneDependent - len(named); more > 0 {
		fmt.Fprintf(w, "\n  and %d more; name a topic to see all of its partitions", more)
	}
}

// printReplicaProblems prints a line for each replica that reports a problem, such as damage. The metadata group has no
// row in the table of partitions, so a rebuild of one of its replicas is reported here too.
func printReplicaProblems(w io.Writer, s *adminwire.Status) {
	// gap is the empty line before the first problem.
	gap := "\n"
	for i, p := range append([]adminwire.Partition{s.Metadata}, s.Partitions...) {
		for _, r := range slices.Concat(p.Replicas, p.Leaving) {
			name, text := fmt.Sprintf("%s/%d", p.Topic, p.Partition), r.Problem
			if i == 0 {
				name = "metadata"
				if text == "" && r.State == adminwire.Rebuilding {
					text = string(r.State)
				}
			}
			if text != "" {
				fmt.Fprint(w, gap, cli.Printable(name+" on "+r.Client+": "+text), "\n")
				gap = ""
			}
		}
	}
}

// Transfer is the command cluster transfer.
var Transfer = cli.Command{
	Name:    "cluster transfer",
	Args:    "TOPIC/PARTITION",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Move the leadership of a partition to another node",
	Help: "The node must have a replica of the partition. Clients notice a short pause, and nothing is lost. " +
		"Balancing leaves the partition there for 24 hours, unless its leader changes for another reason. " +
		"The word metadata in place of a partition moves the leadership of the metadata group, and with it the coordination of consumer groups.",
	Prepare:  prepareCluster,
	Examples: `millrace cluster transfer orders/0 --to "$node" # its client address, peer address or id, from cluster status`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		to := fs.String("to", "", "the new leader: a `NODE`'s client address, peer address, id, or the start of its id")
		return func(ctx context.Context, c *cli.Call) error {
			m, topic := adminwire.Transfer{To: *to}, ""
			if c.Args[0] != "metadata" {
				name, number, _ := strings.Cut(c.Args[0], "/")
				partition, err := strconv.ParseUint(number, 10, 32)
				if err != nil || name == "" {
					return cli.Usagef("cluster transfer: %q is not TOPIC/PARTITION, such as orders/0, or the word metadata", c.Args[0])
				}
				topic, m.Partition = name, uint32(partition)
			}
			if *to == "" || len(*to) > 300 {
				return cli.Usagef("cluster transfer: name the new leader with --to NODE; millrace cluster status lists the nodes")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				ctx, cancel := c.Deadline(ctx)
				defer cancel()
				if err := raw.Of(cl).Ask(ctx, protocol.OpClusterTransfer, topic, &m, nil); err != nil {
					return verb.Advise(ctx, c, cl, topic, err)
				}
				facts := struct {
					Topic     string `json:"topic"`
					Partition uint32 `json:"partition"`
					Leader    string `json:"leader"`
				}{topic, m.Partition, m.To}
				return c.Object(facts, func(w io.Writer) { fmt.Fprintf(w, "%s leads %s\n", cli.Printable(m.To), cli.Printable(c.Args[0])) })
			})
		}
	},
}
