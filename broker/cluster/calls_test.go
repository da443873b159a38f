package cluster_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// callDropper loses the calls to partitions' leaders. To the caller, their handlers hang.
type callDropper struct {
	net.Conn
	on *atomic.Bool
}

func (c callDropper) Write(b []byte) (int, error) {
	if c.on.Load() && len(b) >= protocol.HeaderSize {
		if h := protocol.HeaderOf(b); h.Magic() == protocol.MagicRequest && h.Opcode() == nodeop.Partition && bytes.Contains(b, []byte(`"receive"`)) {
			return len(b), nil
		}
	}
	return c.Conn.Write(b)
}

func TestTransactionDoesNotWaitForAReplacedLeader(t *testing.T) {
	var hung atomic.Bool
	install := func(_ *clustertest.Node, o *cluster.Options) {
		dial := o.Dial
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			nc, err := dial(ctx, addr)
			return callDropper{nc, &hung}, err
		}
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createLedBy(t, c, c.Nodes[0])
		c.Transfer("t", 1, c.Nodes[1])
		cl := c.Nodes[0].Client()
		hung.Store(true)
		require.NoError(t, producerOf(t, cl).SendAtomic(t.Context(),
			client.Message{Topic: "t", Partition: client.Partition(0)}, client.Message{Topic: "t", Partition: client.Partition(1)}))
		hung.Store(false)
		testenv.Sleep(2 * time.Second)
		require.Len(t, read(t, cl, "t"), 1, "a leader that is only slow is waited for")
		c.Transfer("t", 1, c.Nodes[2])
		testenv.Sleep(2 * time.Second)
		require.Len(t, read(t, cl, "t"), 2)
	}, clustertest.Options{Cluster: install})
}

func TestForwardedCallDoesNotWaitForAStalledDisk(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		bad := c.Nodes[0]
		createLedBy(t, c, bad)
		p := producerOf(t, c.Client())
		disks.begin(t, bad)
		sendToAll(t, p)
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		never := binary.BigEndian.AppendUint64(nil, 1<<40)
		_, err := c.Nodes[1].Member.Forwarding().Call(ctx, uint64(bad.Member.Self()), nodeop.Await, never)
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.NoError(t, ctx.Err())
	}, clustertest.Options{Fault: disks.fault})
}
