//go:build clients

package oracle

import (
	"encoding/json"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var faults = flag.Bool("faults", false, "kill and freeze processes, which takes minutes")

func TestFaultsUnderTheConsumerProtocol(t *testing.T) {
	if !*faults {
		t.Skip("run make kafka-group-proof")
	}
	j := findJDK(t, "kafka").withPrograms(t)
	for _, victim := range []string{"gateway", "leader", "members"} {
		t.Run(victim, func(t *testing.T) {
			t.Parallel()
			g := newMixedGroup(t, j, startCluster(t))
			java, librdkafka := g.startJava(), g.startLibrdkafka()
			g.startFranz()
			g.recovers("the start", 3)
			switch victim {
			case "gateway":
				i := slices.Index(g.cluster.gateways, g.coordinator())
				g.failServer(g.cluster.gateways[i], func() *system.Server { return g.cluster.gateways[1-i] })
			case "leader":
				g.failServer(g.cluster.awaitLeader(t), func() *system.Server { return g.cluster.awaitLeader(t) })
			default:
				g.failMembers(java, librdkafka)
			}
		})
	}
}

func (g *mixedGroup) recovers(after string, members int) {
	g.t.Helper()
	g.awaitMembers(members)
	g.flow()
	g.t.Logf("after %s: %d values, %d repeats", after, len(g.sent), len(g.read())-len(g.sent))
}

// failServer freezes a server, and later kills the one that took over.
func (g *mixedGroup) failServer(victim *system.Server, next func() *system.Server) {
	g.publish()
	victim.Signal(g.t, syscall.SIGSTOP)
	g.recovers("a freeze", 3)
	victim.Signal(g.t, syscall.SIGCONT)
	g.recovers("its end", 3)

	successor := next()
	g.publish()
	successor.Kill()
	g.recovers("a kill", 3)
	restart(g.t, successor)
	g.recovers("a restart", 3)
}

func (g *mixedGroup) failMembers(java, librdkafka memberProcess) {
	g.publish()
	java.Signal(g.t, syscall.SIGSTOP)
	librdkafka.Signal(g.t, syscall.SIGSTOP)
	g.recovers("a freeze", 1)
	java.Signal(g.t, syscall.SIGCONT) // it commits its old positions in each round
	librdkafka.Signal(g.t, syscall.SIGCONT)
	g.awaitMembers(3, func() { require.True(g.t, g.isCommitted(), "a fenced member has moved an offset back") })
	g.recovers("its end", 3)

	g.publish()
	java.Kill()
	g.recovers("a kill", 2)
}

// coordinator returns the gateway that FindCoordinator names.
func (g *mixedGroup) coordinator() *system.Server {
	found := g.admin.FindGroupCoordinators(patient(g.t), mixedName)[mixedName]
	require.NoError(g.t, found.Err)
	addr := found.Host + ":" + strconv.Itoa(int(found.Port))
	return g.cluster.gateways[slices.IndexFunc(g.cluster.gateways, func(s *system.Server) bool { return s.Kafka == addr })]
}

// awaitLeader returns the metadata leader, which coordinates the groups, once all replicas are in sync.
func (c *cluster) awaitLeader(t *testing.T) *system.Server {
	var leader *system.Server
	system.Await(t, "replicas in sync", func() bool {
		status, err := c.status(t, nil)
		leader = c.node(status.Metadata.Leader)
		return err == nil && leader != nil && status.WithoutLeader+status.UnderReplicated+status.Moving == 0
	})
	return leader
}

// status runs millrace cluster status on a node other than down.
func (c *cluster) status(t *testing.T, down *system.Server, args ...string) (status adminwire.Status, err error) {
	broker, _ := binaries(t)
	up := c.nodes[slices.IndexFunc(c.nodes, func(n *system.Server) bool { return n != down })]
	cmd := exec.Command(broker, append([]string{"cluster", "status", "-o", "json"}, args...)...)
	cmd.Env = append(slices.Clone(c.adminEnv), "MILLRACE_ADDR="+up.Client)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return status, fmt.Errorf("%w: %s", err, &stderr)
	}
	err = json.Unmarshal(output, &status)
	return status, err
}

// node returns the node with a client address, or nil.
func (c *cluster) node(addr string) *system.Server {
	if i := slices.IndexFunc(c.nodes, func(n *system.Server) bool { return n.Client == addr }); i >= 0 {
		return c.nodes[i]
	}
	return nil
}

// restart starts a killed node or gateway at its addresses.
func restart(t *testing.T, s *system.Server) {
	args := slices.Clone(s.Cmd.Args[1:slices.Index(s.Cmd.Args, "--port-file")])
	for name, addr := range map[string]string{"--listen": s.Client, "--peer": s.Peer} {
		if i := slices.Index(args, name); i >= 0 {
			args[i+1] = addr
		}
	}
	*s = *system.Serve(t, s.Cmd.Path, args...)
}
