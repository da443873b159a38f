package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	// maxNodeName is the longest address or id that is sent as the name of a node.
	maxNodeName = 300
	// The polling interval of a change grows from changePoll to slowestPoll.
	changePoll  = 100 * time.Millisecond
	slowestPoll = 2 * time.Second
)

// Move is the command cluster move.
var Move = cli.Command{
	Name:    "cluster move",
	Args:    "TOPIC/PARTITION",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Move a replica of a partition to another node",
	Help: "The old replica keeps serving until the new one has caught up, and is then deleted. The command waits for that; --timeout bounds each request, not the wait. " +
		"The move goes on if the command is interrupted or a node restarts, and repeating the command waits for it again.\n" +
		"With the same node in --from and --to, that node's replica is discarded and copied afresh from the others.",
	Prepare: prepareCluster + `
millrace topics create audit --replicas 1
from=$(millrace cluster status audit -o json | grep -o '"client": *"[^"]*' | tail -1 | cut -d'"' -f4)
to=$(grep -o '"client":"[^"]*' nodes.json | cut -d'"' -f4 | grep -vxF "$from" | head -1)`,
	Examples: `millrace cluster move audit/0 --from "$from" --to "$to" # client addresses, peer addresses or ids, from cluster status
millrace cluster move audit/0 --cancel # keep the replicas that it had, unless the move is complete`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		from := fs.String("from", "", "the `NODE` that has the replica: its client address, peer address, id, or the start of its id")
		to := fs.String("to", "", "the `NODE` that gets it")
		cancel := fs.Bool("cancel", false, "cancel the move in progress")
		noWait := fs.Bool("no-wait", false, "return once the move is recorded; cluster status shows its progress")
		return func(ctx context.Context, c *cli.Call) error {
			topic, number, _ := strings.Cut(c.Args[0], "/")
			partition, err := strconv.ParseUint(number, 10, 32)
			m := adminwire.Change{Action: adminwire.Move, Partition: uint32(partition), Node: *from, To: *to}
			switch {
			case err != nil || topic == "":
				return cli.Usagef("cluster move: %q is not TOPIC/PARTITION, such as orders/0", c.Args[0])
			case *cancel && *from+*to != "":
				return cli.Usagef("cluster move: --cancel takes neither --from nor --to")
			case *cancel:
				m.Action = adminwire.CancelMove
			case *from == "" || *to == "" || max(len(*from), len(*to)) > maxNodeName:
				return cli.Usagef("cluster move: name both nodes with --from NODE --to NODE; millrace cluster status %s lists the replicas", cli.Printable(topic))
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				return verb.Advise(ctx, c, cl, topic, moveReplica(ctx, c, cl, topic, &m, !*noWait))
			})
		}
	},
}

// askChange sends one request to move a replica or remove a node, or to cancel either. --timeout limits only this
// request; the caller follows the progress of the change afterwards.
func askChange(ctx context.Context, c *cli.Call, cl *client.Client, topic string, m *adminwire.Change) (reply adminwire.ChangeReply, err error) {
	ctx, cancel := c.Deadline(ctx)
	defer cancel()
	err = raw.Of(cl).Ask(ctx, protocol.OpClusterChange, topic, m, &reply)
	return reply, err
}

// moveReplica asks the cluster to move a replica or to cancel a move, and prints where the partition then is. With
// wait, it follows the move until it ends, and fails if someone else has changed it meanwhile.
func moveReplica(ctx context.Context, c *cli.Call, cl *client.Client, topic string, m *adminwire.Change, wait bool) error {
	reply, err := askChange(ctx, c, cl, topic, m)
	if errors.Is(err, protocol.UnknownTopic) { // the usual advice, to create the topic, does not help a move
		return verb.Advised(fmt.Sprintf("UNKNOWN_TOPIC: there is no topic %q; millrace topics ls lists them", topic), err)
	} else if err != nil {
		return err
	}
	var p adminwire.Partition
	// Poll the partition's status. p keeps the last one, and current says whether it was up to date.
	current, o := false, observer{call: c, client: cl}
	w := changeWatch{call: c, label: "moving " + c.Args[0], unit: "frames"}
	err = w.run(ctx, func(ctx context.Context) (changeState, error) {
		page, err := o.status(ctx, topic, m.Partition)
		if err != nil {
			if errors.Is(err, protocol.UnknownTopic) {
				err = verb.Advised("UNKNOWN_TOPIC: topic "+topic+" was deleted during the move", err)
			}
			return changeState{}, err
		}
		current = isCurrent(page)
		if !current { // the node is cut off from the majority, so its status may be out of date
			return changeState{done: !wait, unknown: true, obstacle: noMajority}, nil
		}
		if len(page.Partitions) == 0 {
			return changeState{}, &protocol.Error{Code: protocol.UnknownPartition, Detail: "topic " + topic + " was deleted and created again"}
		}
		p = page.Partitions[0]
		state := changeState{done: !wait || !p.Moving, obstacle: obstacleOf(&p)}
		for _, r := range p.Replicas {
			if r.Node == reply.Node {
				state.left = int64(r.Lag)
			}
		}
		return state, nil
	})
	if err != nil {
		return err
	}
	// Print the result.
	if !current {
		p = adminwire.Partition{Topic: topic, Partition: m.Partition, Moving: reply.Changed, Replicas: []adminwire.Replica{}}
		return c.Object(p, func(w io.Writer) {
			fmt.Fprintf(w, "the change of %s is recorded; its progress is unknown\n", cli.Printable(c.Args[0]))
		})
	}
	if reply.Node != "" && !slices.ContainsFunc(p.Replicas, func(r adminwire.Replica) bool { return r.Node == reply.Node }) {
		return fmt.Errorf("the move of %s was cancelled or changed meanwhile; see millrace cluster status %s", c.Args[0], topic)
	}
	return c.Object(p, func(w io.Writer) {
		var nodes []string
		for _, r := range p.Replicas {
			nodes = append(nodes, r.Client)
		}
		state := "is on"
		if p.Moving {
			state = "is moving to"
		} else if m.Action == adminwire.CancelMove && !reply.Changed {
			state = "was not moving, and is on"
		}
		fmt.Fprintln(w, cli.Printable(c.Args[0]), state, cli.Printable(strings.Join(nodes, ", ")))
	})
}

// obstacleOf says why a partition's move cannot progress, so that the waiting user can be told: the new replica is down
// or damaged, the leader reports a problem, or there is no leader. It returns "" if the partition is not moving or
// nothing is in the way.
func obstacleOf(p *adminwire.Partition) string {
	name := "the metadata group"
	if p.Topic != "" {
		name = fmt.Sprintf("%s/%d", p.Topic, p.Partition)
	}
	for _, r := range p.Replicas {
		if p.Moving && r.Joining && (r.State == adminwire.Down || r.State == adminwire.Damaged) {
			return fmt.Sprintf("the new replica of %s on %s is %s", name, r.Client, r.State)
		}
	}
	for _, r := range slices.Concat(p.Replicas, p.Leaving) {
		if p.Moving && r.State == adminwire.Leader && r.Problem != "" { // such as an archive that is not copied yet
			return name + ": " + cli.Printable(r.Problem)
		}
	}
	if p.Moving && p.Leader == "" {
		return name + " has no leader"
	}
	return ""
}

// changeState is the status of a change in progress.
type changeState struct {
	done     bool
	left     int64  // units of work
	unknown  bool   // left is not known
	obstacle string // what it waits for; empty = nothing
}

// changeWatch follows a change and reports its progress.
type changeWatch struct {
	call        *cli.Call
	label, unit string
}

// run polls with look until the change is done, and shows a progress bar that never moves back. It reports an obstacle
// only after seeing it three times in a row, so that brief ones cause no noise.
func (w changeWatch) run(ctx context.Context, look func(context.Context) (changeState, error)) error {
	var progress *cli.Progress
	var last changeState
	// sameObstacle counts the polls in a row that have shown the current obstacle.
	var sameObstacle int
	for pause := changePoll; ; pause = min(pause*5/4, slowestPoll) {
		request, cancel := w.call.Deadline(ctx)
		state, err := look(request)
		cancel()
		if err != nil && protocol.AsError(err).Code != protocol.UnknownTopic {
			return fmt.Errorf("the change is recorded and goes on, but its progress is unknown: %w", err)
		} else if err != nil {
			return err
		}
		// Advance the progress bar, keep it in place if the remainder has grown or is unknown, or start it once there
		// is work left.
		if progress != nil && !state.unknown && state.left < last.left {
			progress.Add(last.left - state.left)
		} else if progress != nil {
			state.left = last.left
		} else if state.left > 0 && !state.done {
			progress = w.call.StartProgress(w.label, w.unit, state.left)
			defer progress.Finish()
		}
		if state.done {
			return nil
		}
		sameObstacle++
		if state.obstacle != last.obstacle {
			sameObstacle = 1
		}
		last = state
		if sameObstacle == 3 && state.obstacle != "" {
			w.call.Notice("waiting: %s; --cancel takes the change back", state.obstacle)
		}
		if concurrent.Sleep(ctx, pause) != nil {
			return fmt.Errorf("stopped waiting; the change goes on, and millrace cluster status shows it: %w", ctx.Err())
		}
	}
}
