package proof

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// TestFaultsAreReal guards against a run that passes because its faults did nothing.
func TestFaultsAreReal(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, 0)
	n := c.hosts[0]
	write := func(name string) error { return os.WriteFile(n.disk.path(name), make([]byte, 1<<20), 0o644) }

	n.clock.set(-time.Hour)
	require.InDelta(t, -time.Hour, n.clockError(), float64(patience))
	n.clock.set(0)

	c.topic("t", 1)
	p, err := n.pinned().NewProducer()
	require.NoError(t, err)
	c.split(n)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	_, err = p.Send(ctx, client.Message{Topic: "t"})
	require.Error(t, err, "a publish at a node that is cut off")
	c.reconnect()
	c.settle()

	free := n.disk.fill(t)
	require.ErrorIs(t, write("full"), unix.ENOSPC)
	free()

	thaw, written := n.disk.freeze(t), make(chan error, 1)
	go func() { written <- write("hung") }()
	time.Sleep(time.Second)
	require.Empty(t, written, "a write to a frozen disk")
	thaw()
	require.NoError(t, <-written)

	n.kill()
	require.NoError(t, write("unsynced"))
	n.disk.cutPower(t)
	left, _ := os.ReadFile(n.disk.path("unsynced")) // the file may be missing altogether
	require.Empty(t, left)

	t.Run("under load", func(t *testing.T) {
		r := &round{load: startLoad(newCluster(t, 3, 1), lightLoad), rng: rand.New(rand.NewPCG(*seed, 0))}
		r.requireRealNetworkFaults()
		r.requireRealNodeFaults()
	})
}

// during calls f while a fault is injected into a node of a settled cluster.
func (r *round) during(name string, n *node, f func()) {
	r.settle()
	heal := r.inject(faults[slices.IndexFunc(faults, func(f fault) bool { return f.name == name })], n)
	f()
	heal()
}

func (r *round) requireRealNetworkFaults() {
	t, a, b := r.t, r.hosts[0], r.hosts[1]
	for kind, purpose := range map[string]string{"control": "control", "data": "data", "request": "calls", "forwarding": "stream"} {
		r.during("stalled "+kind+" connection", a, func() {
			await(t, "unacknowledged bytes on a "+kind+" connection", func() error {
				if stalled := r.retransmitting(); !slices.Contains(stalled, purpose) {
					return fmt.Errorf("these retransmit: %v", stalled)
				}
				return nil
			})
			require.NoError(t, errors.Join(a.dial(b.peer()), b.dial(a.peer())), "new connections work")
		})
	}
	r.during("peer port blocked", a, func() {
		require.Error(t, b.dial(a.peer()))
		require.NoError(t, a.dial(b.peer()))
		require.NoError(t, b.dial(a.addr()))
	})
	r.during("dials blocked", a, func() {
		require.Error(t, a.dial(b.peer()))
		require.NoError(t, b.dial(a.peer()))
	})
	r.during("large packets dropped", a, func() {
		require.True(t, a.reaches(b, 500) && b.reaches(a, 500))
		require.False(t, a.reaches(b, 1450) || b.reaches(a, 1450))
	})
	require.True(t, a.reaches(b, 1450))
}

func (r *round) requireRealNodeFaults() {
	t, n := r.t, r.hosts[0]
	for _, name := range []string{"clock jumps by days", "clock wrong from the start"} {
		before := n.process
		r.during(name, n, func() {
			require.Greater(t, n.clockError().Abs(), lifetime)
			require.Equal(t, name == "clock wrong from the start", n.process != before, "restarted")
		})
		n.awaitOK("/readyz")
		require.Less(t, n.clockError().Abs(), patience)
	}
	r.during(copying, n, func() {
		twin := r.spare()
		original, err := os.ReadFile(filepath.Join(n.data(), "NODE"))
		require.NoError(t, err)
		copied, err := os.ReadFile(filepath.Join(twin.data(), "NODE"))
		require.NoError(t, err)
		require.Equal(t, original, copied)
		await(t, "the copy to present itself to a member", func() error {
			for k := range twin.tap.snapshot() {
				if k.from.Addr().String() == twin.ip {
					return nil
				}
			}
			return errors.New("it has begun no handshake")
		})
		require.False(t, n.process.Exited())
	})
	r.during("all disks full", n, func() {
		for _, m := range r.members() {
			require.ErrorIs(t, os.WriteFile(m.disk.path("full"), make([]byte, 16<<20), 0o644), unix.ENOSPC)
		}
	})
	r.awaitProgress()
}

// clockError returns how far the broker's wall clock is ahead, according to the Date of an HTTP response.
func (n *node) clockError() time.Duration {
	response, err := web.Get("http://" + n.ip + ":7655/livez")
	require.NoError(n.c.t, err)
	defer response.Body.Close()
	date, err := http.ParseTime(response.Header.Get("Date"))
	require.NoError(n.c.t, err)
	return time.Until(date)
}

// inside calls f on a thread in the host's network namespace. Sockets that f opens stay there.
func (n *node) inside(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		ns, err := os.Open("/run/netns/" + n.name)
		if err == nil {
			err = errors.Join(unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET), ns.Close())
		}
		if err == nil {
			err = f()
		}
		result <- err
	}()
	return <-result
}

// lossTime is how long a packet may take before it counts as dropped.
const lossTime = 2 * time.Second

func (n *node) dial(addr string) error {
	return n.inside(func() error {
		nc, err := net.DialTimeout("tcp", addr, lossTime)
		if err != nil {
			return err
		}
		return nc.Close()
	})
}

// reaches reports whether a datagram arrives at another host.
func (n *node) reaches(to *node, size int) bool {
	var receiver net.PacketConn
	require.NoError(n.c.t, to.inside(func() (err error) {
		receiver, err = net.ListenPacket("udp", to.ip+":0")
		return err
	}))
	defer receiver.Close()
	require.NoError(n.c.t, n.inside(func() error {
		nc, err := net.Dial("udp", receiver.LocalAddr().String())
		if err != nil {
			return err
		}
		_, err = nc.Write(make([]byte, size))
		return errors.Join(err, nc.Close())
	}))
	require.NoError(n.c.t, receiver.SetDeadline(time.Now().Add(lossTime)))
	_, _, err := receiver.ReadFrom(make([]byte, size))
	return err == nil
}

// retransmitting returns the purposes of the connections whose dialer has had a retransmission timeout. A
// connection that the broker has closed counts too, since the kernel still tries to deliver its bytes.
func (c *cluster) retransmitting() (purposes []string) {
	for _, n := range c.members() {
		known := n.tap.snapshot()
		for k, details := range n.sockets("connected") {
			if strings.Contains(details, "backoff:") && known[k] != "" {
				purposes = append(purposes, known[k])
			}
		}
	}
	return purposes
}

// TestPlantedViolationsAreFound acts as a faulty broker would, through a client that the histories do not know.
func TestPlantedViolationsAreFound(t *testing.T) {
	t.Parallel()
	l := startLoad(newCluster(t, 3, 0), lightLoad)
	rules := map[string][]model.Rule{}
	l.expected = func(name string, found model.Verdict) {
		for _, v := range found {
			rules[name] = append(rules[name], v.Rule)
		}
	}
	p, flush := l.producer()
	for _, name := range []string{events.name, later.name, results.name, "default-letters"} {
		for r, err := range l.admin.Read(t.Context(), name, client.OfPartition(0), client.From(protocol.Start), client.MaxRecords(1)) {
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: name, Partition: client.Partition(0), Key: r.Key, Value: r.Value})
			require.NoError(t, err)
		}
	}
	flush()
	for range 100 { // the readers of the register need to see only one of these
		require.NoError(t, l.admin.CommitGroup(t.Context(), "register", marks.name, map[uint32]uint64{0: markCount}))
		time.Sleep(tick / 4)
	}
	l.finish()
	for history, rule := range map[string]model.Rule{
		events.name:            "publish/once",
		later.name:             "publish/once",
		"queue-default":        "queue/dead-letter",
		"queue-" + transacting: "transaction/once",
		"register-0":           "group/linearizable",
	} {
		require.Contains(t, rules[history], rule, history)
	}
	require.Len(t, rules, 5)
}
