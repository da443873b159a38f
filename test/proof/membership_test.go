package proof

import (
	"fmt"
	"slices"
	"strings"
	"syscall"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// spare returns the host that is not a member, or nil. Joins and removals therefore alternate.
func (r *round) spare() *node {
	if i := slices.IndexFunc(r.hosts, func(n *node) bool { return !n.member }); i >= 0 {
		return r.hosts[i]
	}
	return nil
}

func (r *round) possible(f fault) bool {
	return (f.name != joining && f.name != copying || r.spare() != nil) && (f.name != removing || r.spare() == nil)
}

// insist repeats a command, which the cluster may refuse while it has no leader or is busy with another change.
func (c *cluster) insist(args ...string) {
	await(c.t, "a command to succeed", func() error { return c.command(args...) })
}

func (r *round) join(*node) func() {
	n := r.spare()
	r.note("%s joins", n)
	n.member = true
	n.start()
	return func() { n.awaitOK("/readyz") }
}

// remove removes a node, which is dead in half of the cases. A running node must stop by itself.
func (r *round) remove(n *node) func() {
	if r.rng.IntN(2) == 0 {
		n.kill()
	}
	n.leaving = true
	r.insist("cluster", "remove", n.addr(), "--no-wait")
	return func() {
		await(r.t, "the removal", func() error {
			if slices.ContainsFunc(r.status("").Nodes, func(m adminwire.Node) bool { return m.Client == n.addr() }) {
				return fmt.Errorf("%s is still a member", n)
			}
			if n.process != nil && !n.process.Exited() {
				return fmt.Errorf("%s is still running", n)
			}
			return nil
		})
		n.process, n.member, n.leaving = nil, false, false
		n.wipe()
	}
}

// move moves a replica to a node that has none. If all nodes have one, the replica is copied afresh.
func (r *round) move(*node) func() {
	t := pick(r.rng, topics)
	partition, choice := r.rng.Uint32N(uint32(t.partitions)), r.rng.IntN(1<<20)
	await(r.t, "a move to begin", func() error {
		var holders []*node
		for _, replica := range r.partition(t.name, partition).Replicas {
			holders = append(holders, r.host(replica.Client))
		}
		from := holders[choice%len(holders)]
		to := from
		if free := r.others(holders...); len(free) > 0 {
			to = free[choice%len(free)]
		}
		return r.command("cluster", "move", fmt.Sprintf("%s/%d", t.name, partition), "--from", from.addr(), "--to", to.addr(), "--no-wait")
	})
	return func() {}
}

// changeReplicas gives a topic five replicas, or one if there are fewer nodes, and then three again.
func (r *round) changeReplicas(*node) func() {
	t, replicas := pick(r.rng, topics), 1
	if len(r.members()) >= 5 {
		replicas = 5
	}
	r.note("%s to %d", t.name, replicas)
	r.topic(t.name, t.partitions, client.TopicReplicas(replicas))
	return func() {
		r.settle()
		r.topic(t.name, t.partitions, client.TopicReplicas(3))
	}
}

// wipe starts a node again with an empty directory.
func (r *round) wipe(n *node) func() {
	n.kill()
	n.wipe()
	n.start()
	return func() { n.awaitOK("/readyz") }
}

// startCopy starts a snapshot of a running node's directory on the spare host, whose address the clients know. The
// cluster must neither take it for the member nor distrust the original.
func (r *round) startCopy(n *node) func() {
	twin := r.spare()
	r.note("on %s", twin)
	r.settle()
	before := n.repairs()
	n.process.Signal(r.t, syscall.SIGSTOP)
	run(r.t, "cp", "-a", "--sparse=always", n.data(), twin.data())
	n.process.Signal(r.t, syscall.SIGCONT)
	twin.leaving = true
	twin.start()
	return func() {
		require.EqualValues(r.t, cli.ExitConfig, twin.process.Wait(r.t), "the exit status of the copy")
		twin.process = nil
		twin.leaving = false
		twin.wipe()
		for _, m := range r.status("").Nodes {
			require.NotEqual(r.t, twin.addr(), m.Client, "the copy has replaced member %s", m.ID)
		}
		require.Equal(r.t, before, n.repairs(), "the copy has made %s rebuild replicas", n)
	}
}

// repairs returns the node's metrics of damaged and rebuilt replicas.
func (n *node) repairs() (lines []string) {
	metrics, err := n.get("/metrics")
	require.NoError(n.c.t, err)
	for line := range strings.Lines(metrics) {
		switch name, _, _ := strings.Cut(line, " "); name {
		case "millrace_cluster_replicas_damaged", "millrace_cluster_replicas_rebuilding", "millrace_cluster_rebuilds_total":
			lines = append(lines, line)
		}
	}
	require.Len(n.c.t, lines, 3)
	return lines
}
