//go:build clients

package oracletest

import (
	"encoding/json"
	"flag"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

var faults = flag.Bool("faults", false, "kill and freeze processes, which takes minutes")

func TestFaultsUnderTheConsumerProtocol(t *testing.T) {
	if !*faults {
		t.Skip("run make kafka-group-proof")
	}
	c := startCluster(t)
	g := newMixedGroup(t, findJDK(t, "kafka").withPrograms(t), c)
	java, librdkafka := g.startJava(), g.startLibrdkafka()
	g.startFranz()
	recovers := func(after string, members int) {
		t.Helper()
		g.awaitMembers(members)
		g.flow()
		t.Logf("%s: %d values, %d repeats", after, len(g.sent), len(g.read())-len(g.sent))
	}
	recovers("the start", 3)

	for _, role := range []struct {
		name string
		find func() *system.Server
	}{{"gateway", g.coordinator}, {"leader", func() *system.Server { return c.awaitLeader(t) }}} {
		victim := role.find()
		g.publish()
		victim.Kill()
		recovers("a killed "+role.name, 3)
		restart(t, victim)

		victim = role.find()
		g.publish()
		victim.Signal(t, syscall.SIGSTOP)
		recovers("a frozen "+role.name, 3)
		victim.Signal(t, syscall.SIGCONT)
		recovers("its return", 3)
	}

	g.publish()
	java.Signal(t, syscall.SIGSTOP)
	librdkafka.Signal(t, syscall.SIGSTOP)
	recovers("frozen members", 1)
	g.flow()
	// Java commits its old positions in each round. If one were stored, the next owner would repeat values.
	java.Signal(t, syscall.SIGCONT)
	librdkafka.Signal(t, syscall.SIGCONT)
	g.awaitMembers(3, func() { require.True(t, g.isCommitted(), "a fenced member has moved an offset back") })
	recovers("their return", 3)

	g.publish()
	java.Kill()
	recovers("a killed member", 2)
}

// coordinator returns the gateway that the group's members use.
func (g *mixedGroup) coordinator() *system.Server {
	found := g.admin.FindGroupCoordinators(patient(g.t), mixedName)[mixedName]
	require.NoError(g.t, found.Err)
	addr := found.Host + ":" + strconv.Itoa(int(found.Port))
	return g.cluster.gateways[slices.IndexFunc(g.cluster.gateways, func(s *system.Server) bool { return s.Kafka == addr })]
}

// awaitLeader returns the metadata leader, which coordinates the groups, once all replicas are in sync.
func (c *cluster) awaitLeader(t *testing.T) *system.Server {
	broker, _ := binaries(t)
	leader := -1
	system.Await(t, "replicas in sync", func() bool {
		cmd := exec.Command(broker, "cluster", "status", "-o", "json")
		cmd.Env = c.adminEnv
		output, err := cmd.Output()
		var status clusterinfo.Status
		if err != nil || json.Unmarshal(output, &status) != nil {
			return false
		}
		leader = slices.IndexFunc(c.nodes, func(n *system.Server) bool { return n.Client == status.Metadata.Leader })
		return leader >= 0 && status.WithoutLeader+status.UnderReplicated+status.Moving == 0
	})
	return c.nodes[leader]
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
