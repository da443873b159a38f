package cluster

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Remove is the command cluster remove.
var Remove = cli.Command{
	Name:    "cluster remove",
	Args:    "NODE",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Move a node's replicas to the other nodes, and remove it from the cluster",
	Help: "# Naming the node\n" +
		"NODE is a client address, a peer address, an id, or at least four digits of an id. The node may be running or " +
		"dead.\n" +
		"An unknown address is an error; a node that was removed long ago is known only by its id.\n" +
		"# The removal\n" +
		"When its replicas have moved, it stops, and its data directory cannot be started again. The command waits for " +
		"that; --timeout bounds each request, not the wait. The removal goes on if the command is interrupted or a node " +
		"restarts. Repeating the command waits for it again, and replaces targets that have gone down. After the removal " +
		"it succeeds.\n" +
		"It refuses if a partition on the node has no majority of its replicas up, or if the other nodes are too few to " +
		"hold the replicas or lack the disk space for them. To replace one of three nodes, let the new node join first.",
	Prepare: prepareCluster,
	Examples: `millrace cluster remove "$node" --cancel # it stays, with the replicas that it still has
millrace cluster remove "$node" --shrink # from three nodes to two, with one replica of each partition`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		shrink := fs.Bool("shrink", false, "go on even if partitions keep fewer replicas, or the metadata only one voter")
		cancel := fs.Bool("cancel", false, "cancel the removal in progress")
		noWait := fs.Bool("no-wait", false, "return once the removal is recorded; cluster status shows its progress")
		return func(ctx context.Context, c *cli.Call) error {
			m := adminwire.Change{Action: adminwire.Remove, Node: c.Args[0]}
			switch {
			case m.Node == "" || len(m.Node) > maxNodeName:
				return cli.Usagef("cluster remove: name a node from millrace cluster status")
			case *cancel && *shrink:
				return cli.Usagef("cluster remove: --cancel and --shrink exclude each other")
			case *cancel:
				m.Action = adminwire.CancelRemove
			case *shrink:
				m.Action = adminwire.Shrink
			}
			return removeNode(ctx, c, &m, !*noWait && !*cancel)
		}
	},
}

// removal is the result of cluster remove.
type removal struct {
	Node  string `json:"node"`
	State string `json:"state"` // member, removing or removed
	Left  int    `json:"replicas_left"`

	Unknown bool `json:"progress_unknown,omitempty"` // State is what was recorded, and Left is not known
}

// removeNode starts or cancels the removal of a node, and prints the node's state. With wait, it follows the removal
// until it ends. It uses a second connection for that, with more addresses if the node that it asked is the one that
// will stop.
func removeNode(ctx context.Context, c *cli.Call, m *adminwire.Change, wait bool) error {
	var r removal
	var before *adminwire.Status
	err := verb.WithClient(ctx, c, func(cl *client.Client) (err error) {
		request, cancel := c.Deadline(ctx)
		defer cancel()
		if before, err = adminwire.AskStatus(request, raw.Of(cl), ""); err != nil {
			return err
		}
		reply, err := askChange(ctx, c, cl, "", m)
		r.expect(m.Action, reply)
		return err
	})
	if err != nil {
		return err
	}
	// If the node that was asked is the one being removed, it is going to stop. Add the addresses of the other nodes
	// that may be up, so that the progress can still be followed.
	for _, n := range before.Nodes {
		if before.Node == r.Node && n.ID != r.Node && (n.Up || !isCurrent(before)) && n.Client != "" {
			c.Addr += "," + n.Client
		}
	}
	if before.Node == r.Node && c.UsesAdminSocket() && r.State == "removing" {
		c.Notice("this node stops when it has been removed, so this command may lose its connection; run it again on another node to see the result")
	}
	err = verb.WithClient(ctx, c, func(cl *client.Client) error {
		o := observer{call: c, client: cl}
		return changeWatch{call: c, label: "removing " + m.Node, unit: "replicas"}.run(ctx, func(ctx context.Context) (changeState, error) {
			s, err := o.status(ctx, "", 0)
			if err != nil {
				return changeState{}, err
			}
			r.Unknown = !isCurrent(s)
			if r.Unknown {
				return changeState{done: !wait || r.State == "removed", unknown: true, obstacle: noMajority}, nil
			}
			r.observe(s)
			state := changeState{done: !wait || r.State != "removing", left: int64(r.Left)}
			for _, p := range append(s.Partitions, s.Metadata) {
				state.obstacle = cmp.Or(state.obstacle, obstacleOf(&p))
			}
			return state, nil
		})
	})
	if err != nil {
		return err
	}
	if r.State == "member" && m.Action != adminwire.CancelRemove {
		return fmt.Errorf("the removal of node %s was cancelled meanwhile", m.Node)
	}
	return c.Object(r, func(w io.Writer) {
		text := map[string]string{"member": "stays in the cluster", "removed": "was removed from the cluster", "removing": "is being removed, with " + cli.Plural(r.Left, "replica") + " left"}
		if r.Unknown {
			text["removing"] = "is being removed; its progress is unknown"
		}
		fmt.Fprintln(w, "node", cli.Printable(m.Node), text[r.State])
	})
}

// expect sets the state that the cluster's reply implies.
func (r *removal) expect(action adminwire.Action, reply adminwire.ChangeReply) {
	r.Node, r.State = reply.Node, "removing"
	if action == adminwire.CancelRemove {
		r.State = "member"
	} else if !reply.Changed { // repeating a removal in progress is a change
		r.State = "removed"
	}
}

// observe updates the node's state from the cluster's status, in which a removed node no longer appears.
func (r *removal) observe(s *adminwire.Status) {
	switch i := slices.IndexFunc(s.Nodes, func(n adminwire.Node) bool { return n.ID == r.Node }); {
	case i < 0:
		r.State, r.Left = "removed", 0
	case s.Nodes[i].Removing:
		r.State, r.Left = "removing", s.Nodes[i].Leaving
	default:
		r.State, r.Left = "member", 0
	}
}
