package behavior

import (
	"cmp"
	"net"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// processes is a standalone broker or a cluster of the real binary.
type processes struct {
	*scene
	servers system.Cluster
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	p := system.Start(t, cmd)
	require.Zero(t, p.Wait(t), "%s\n%s%s", cmd, &p.Stdout, &p.Stderr)
	return p.Stdout.String()
}

// newRealScene is newScene with processes. The driver reaches their HTTP API.
func newRealScene(t *testing.T, in Interface, l layout, binary string) *scene {
	s := &scene{T: t, layout: l, in: in, realTime: true}
	o := system.ClusterOptions{Nodes: l.nodes, Program: binary, API: true, Flags: []string{"--drain.timeout", "1s"}}
	if l.nodes > 1 {
		o.Flags = append(o.Flags, "--cluster.balance", "off", "--cluster.election_timeout", "2s")
	}
	p := &processes{scene: s, servers: system.StartCluster(t, o)}
	s.brokers = p
	s.connect()
	s.at.Addrs = nil
	for _, n := range p.servers {
		s.at.Addrs = append(s.at.Addrs, n.API)
	}
	return s
}

func (p *processes) endpoint() Endpoint {
	e := Endpoint{Dial: new(net.Dialer).DialContext}
	for _, n := range p.servers {
		e.Addrs = append(e.Addrs, n.Client)
	}
	return e
}

// running returns the server with this client address, or nil if it is down.
func (p *processes) running(addr string) *system.Node {
	for _, n := range p.servers {
		if n.Client == addr && !n.Exited() {
			return n
		}
	}
	return nil
}

// leaders waits until the topic's replicas on all running nodes are current, and returns each partition's leader.
func (p *processes) leaders(topic string) (leaders []*system.Node) {
	if p.nodes == 1 {
		return slices.Repeat(p.servers, p.partitions)
	}
	lags := func(r adminwire.Replica) bool { return p.running(r.Client) != nil && !(r.Voter && r.State.Current()) }
	system.Await(p.T, "the cluster to settle", func() bool {
		status, err := adminwire.AskStatus(p.Context(), raw.Of(p.admin), topic)
		if err != nil || len(status.Partitions) == 0 {
			return false
		}
		leaders = nil
		for _, group := range append(status.Partitions, status.Metadata) {
			if len(group.Replicas) < p.nodes || slices.ContainsFunc(group.Replicas, lags) {
				return false
			}
			leaders = append(leaders, p.running(group.Leader))
		}
		return !slices.Contains(leaders, nil)
	})
	return leaders[:len(leaders)-1]
}

func (p *processes) spread(int) {
	system.Await(p.T, "the transfer of the leaders", func() bool {
		var failed error
		for i, leader := range p.leaders(Topic) {
			if to := p.servers[i%p.nodes]; leader != to {
				transfer := &adminwire.Transfer{Partition: uint32(i), To: to.Client}
				failed = cmp.Or(failed, raw.Of(p.admin).Ask(p.Context(), protocol.OpClusterTransfer, Topic,
					transfer, nil))
			}
		}
		return failed == nil
	})
	p.leaders(Topic)
}

func (p *processes) restart() {
	for _, n := range p.servers {
		if n.Exited() {
			n.Start(p.T)
		}
	}
}

func (p *processes) blackout(d time.Duration) {
	for _, n := range p.servers {
		n.Kill()
	}
	time.Sleep(d)
	p.restart()
	p.leaders(Topic)
}

// interrupt leaves a node of a cluster down until the next call.
func (p *processes) interrupt(kill bool) {
	p.restart()
	leader := p.leaders(Topic)[0]
	if kill {
		leader.Kill()
	} else {
		leader.Stop(p.T)
	}
	if p.nodes == 1 {
		p.restart()
	}
	p.leaders(Topic)
}
