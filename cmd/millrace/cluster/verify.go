package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Verify is the command cluster verify.
var Verify = cli.Command{
	Name:    "cluster verify",
	Args:    "[TOPIC]",
	MaxArgs: 1,
	Summary: "Compare the replicas of every partition and of the metadata",
	Help: "# What is compared\n" +
		"Each node reads and hashes its own frames and checkpoints, up to the index that is committed when a partition's " +
		"turn comes. The cluster keeps serving. With a topic, only that topic is compared. --timeout applies to each " +
		"step, not to the whole comparison.\n" +
		"# Exit codes\n" +
		"Exits with 6 if replicas differ or one is damaged, and otherwise with 1 if something could not be compared, for " +
		"example because a node is down or the replicas hold different compactions of a segment.",
	Prepare: prepareCluster,
	Examples: `millrace cluster verify # the metadata and all topics
millrace cluster verify orders -o json # the result for each partition`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			topic := strings.Join(c.Args, "")
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				v := verification{Partitions: []*adminwire.Comparison{}}
				if err := v.run(ctx, c, cl, topic); err != nil {
					return verb.Advise(ctx, c, cl, topic, err)
				}
				if err := c.Object(v, v.print); err != nil {
					return err
				}
				switch {
				case v.Different+v.Damaged > 0:
					return cli.WithCode(cli.ExitDamage, nil)
				case v.Incomplete > 0:
					return cli.WithCode(cli.ExitRuntime, nil)
				}
				return nil
			})
		}
	},
}

// verification is the output of cluster verify. The counts include the metadata group.
type verification struct {
	Equal      int                     `json:"equal"`
	Single     int                     `json:"single"`
	Incomplete int                     `json:"incomplete"`
	Damaged    int                     `json:"damaged"`
	Different  int                     `json:"different"`
	Frames     uint64                  `json:"frames"`
	Skipped    uint64                  `json:"frames_skipped"`
	Metadata   *adminwire.Comparison   `json:"metadata,omitempty"`
	Partitions []*adminwire.Comparison `json:"partitions"`
}

// run compares the replicas of one topic or, if topic is empty, of the metadata and all topics.
func (v *verification) run(ctx context.Context, c *cli.Call, cl *client.Client, topic string) (err error) {
	if topic != "" {
		return v.compareTopic(ctx, c, cl, topic)
	}
	if v.Metadata, err = v.compare(ctx, c, cl, "", 0); err != nil {
		return err
	}
	listing, cancel := c.Deadline(ctx)
	defer cancel()
	var names []string
	for t, err := range cl.Topics(listing) {
		if err != nil {
			return err
		}
		names = append(names, t.Name)
	}
	names = append(names, txn.Topic) // it is not listed, and exists only if transactions were used
	for _, name := range names {
		if err := v.compareTopic(ctx, c, cl, name); err != nil && !errors.Is(err, protocol.UnknownTopic) { // deleted meanwhile
			return err
		}
	}
	return nil
}

// compareTopic compares each partition of a topic. It counts up until the broker reports an unknown partition.
func (v *verification) compareTopic(ctx context.Context, c *cli.Call, cl *client.Client, topic string) error {
	for partition := uint32(0); ; partition++ {
		result, err := v.compare(ctx, c, cl, topic, partition)
		if errors.Is(err, protocol.UnknownPartition) {
			return nil
		} else if err != nil {
			return err
		}
		v.Partitions = append(v.Partitions, result)
	}
}

// compare compares the replicas of one partition, or of the cluster's metadata if topic is empty, and adds the verdict
// to the totals. A comparison can take several requests, and --timeout applies to each one.
func (v *verification) compare(ctx context.Context, c *cli.Call, cl *client.Client, topic string, partition uint32) (*adminwire.Comparison, error) {
	result, err := adminwire.Verify(ctx, partition, func(ctx context.Context, m *adminwire.VerifyRequest) (*adminwire.Comparison, error) {
		ctx, cancel := c.Deadline(ctx)
		defer cancel()
		step := new(adminwire.Comparison)
		return step, raw.Of(cl).Ask(ctx, protocol.OpClusterVerify, topic, m, step)
	})
	if err != nil {
		return nil, err
	}
	v.Frames, v.Skipped = v.Frames+result.Frames, v.Skipped+result.Skipped
	switch result.Verdict {
	case adminwire.Equal:
		v.Equal++
	case adminwire.Single:
		v.Single++
	case adminwire.Different:
		v.Different++
	case adminwire.Unreadable:
		v.Damaged++
	default:
		v.Incomplete++
	}
	return result, nil
}

// print prints the text form of cluster verify: the findings that need attention, and then one line of totals.
func (v *verification) print(w io.Writer) {
	what := cli.Plural(len(v.Partitions), "partition")
	if v.Metadata != nil {
		what = "the metadata and " + what
		printComparison(w, "metadata", v.Metadata)
	}
	for _, p := range v.Partitions {
		printComparison(w, fmt.Sprintf("%s/%d", cli.Printable(p.Topic), p.Partition), p)
	}
	fmt.Fprintf(w, "%s, %s compared: %d equal, %d different, %d damaged, %d incomplete", what, cli.Plural(int(v.Frames), "frame"), v.Equal, v.Different, v.Damaged, v.Incomplete)
	if v.Single > 0 {
		fmt.Fprintf(w, ", %d with one replica", v.Single)
	}
	if v.Skipped > 0 {
		fmt.Fprintf(w, "; %s NOT compared", cli.Plural(int(v.Skipped), "frame"))
	}
	fmt.Fprintln(w)
}

// printComparison prints what needs attention in one partition or in the metadata: where the replicas differ, which are
// damaged, and what could not be compared. It prints nothing if all replicas were compared and are equal.
func printComparison(w io.Writer, name string, p *adminwire.Comparison) {
	if d := p.Difference; d != nil {
		what := "frames"
		if d.Checkpoint {
			what = "checkpoints"
		}
		var versions []string
		for _, nodes := range d.Versions {
			versions = append(versions, cli.Printable(strings.Join(nodes, ", ")))
		}
		fmt.Fprintf(w, "%s: %s DIFFER at index %d: one version on %s\n", name, what, d.Index, strings.Join(versions, "; another on "))
	}
	for _, r := range p.Replicas {
		if r.Damaged {
			fmt.Fprintf(w, "%s: the replica on %s is DAMAGED: %s\n", name, cli.Printable(r.Client), cli.Printable(r.Problem))
		} else if r.Problem != "" {
			fmt.Fprintf(w, "%s: the replica on %s was not compared: %s\n", name, cli.Printable(r.Client), cli.Printable(r.Problem))
		}
	}
	if p.Skipped > 0 {
		fmt.Fprintf(w, "%s: %s not compared, because the replicas hold different compactions of a segment; repeat the command later, and treat a result that lasts as a difference\n", name, cli.Plural(int(p.Skipped), "frame"))
	}
}
