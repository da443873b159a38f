package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// If the commit were repeated, it could take effect twice, and undo another client's commit in between.
func TestCommitWithoutAnOwnerIsNotRepeatedAfterAnUnknownOutcome(t *testing.T) {
	for name, forwarded := range map[string]bool{"at the leader": false, "forwarded": true} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1)
				publish(t, c.Client(), "orders", 0, 10)
				leader := c.Leader("orders", 0)
				node := leader
				if forwarded {
					node = c.Others(leader)[0]
				}
				cl := node.Client(client.Routing(false))
				require.NoError(t, cl.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 1}))
				leader.Isolate()
				require.ErrorIs(t, cl.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 2}), protocol.UnknownOutcome)
			})
		})
	}
}

// requestLog keeps a client's first HELLO and first COMMIT.
type requestLog struct {
	mu    sync.Mutex
	first map[protocol.Opcode][]byte
}

type loggedConn struct {
	net.Conn
	log *requestLog
}

func (c loggedConn) Write(b []byte) (int, error) {
	c.log.mu.Lock()
	for rest := b; len(rest) > 0; {
		h := protocol.HeaderOf(rest)
		if h.Magic() == protocol.MagicRequest && c.log.first[h.Opcode()] == nil {
			c.log.first[h.Opcode()] = bytes.Clone(rest[:h.FrameSize()])
		}
		rest = rest[h.FrameSize():]
	}
	c.log.mu.Unlock()
	return c.Conn.Write(b)
}

// repeat sends the first COMMIT again on a new connection, and requires that it succeeds.
func (l *requestLog) repeat(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
	conn, err := c.Dial(t.Context(), "", n.Addr)
	require.NoError(t, err)
	defer conn.Close()
	var payload []byte
	for _, op := range []protocol.Opcode{protocol.OpHello, protocol.OpCommit} {
		l.mu.Lock()
		request := l.first[op]
		l.mu.Unlock()
		_, err := conn.Write(request)
		require.NoError(t, err)
		var h protocol.Header
		_, err = io.ReadFull(conn, h[:])
		require.NoError(t, err)
		payload = make([]byte, h.FrameSize()-protocol.HeaderSize)
		_, err = io.ReadFull(conn, payload)
		require.NoError(t, err)
	}
	var reply protocol.SettleReply
	require.NoError(t, reply.Decode(payload))
	require.Empty(t, reply.Refused)
}

// A node that was frozen or cut off can pass on a COMMIT long after the member has gone on through another node.
func TestALateCommitOfAMemberDoesNotUndoLaterOnes(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin := c.Client()
		create(t, admin, "orders", 1)
		publish(t, admin, "orders", 0, 10)
		committed := func() uint64 {
			positions, err := admin.Committed(t.Context(), "g", "orders")
			require.NoError(t, err)
			return positions[0].Committed
		}
		requests := &requestLog{first: make(map[protocol.Opcode][]byte)}
		g, err := c.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := c.Dial(ctx, network, addr)
			return loggedConn{conn, requests}, err
		})).JoinGroup("g", []string{"orders"})
		require.NoError(t, err)
		for _, err := range g.Batches(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, g.Commit(t.Context(), "orders", 0, 3))
			require.NoError(t, g.Commit(t.Context(), "orders", 0, 8))
			for _, n := range c.Nodes {
				requests.repeat(t, c, n)
				require.EqualValues(t, 8, committed(), "through node %d", n.Index)
			}
			leader := c.Leader("orders", 0)
			c.Transfer("orders", 0, c.Others(leader)[0])
			c.Settle()
			requests.repeat(t, c, leader)
			require.EqualValues(t, 8, committed(), "at the next leader")
			for _, back := range []uint64{2, 5, 4} {
				require.NoError(t, g.Commit(t.Context(), "orders", 0, back))
				require.Equal(t, back, committed(), "the owner can still move back")
			}
			break
		}
	})
}

// A commit that arrives while the leader confirms a read is not committed yet, and a failover could undo it.
func TestReadOfAGroupsOffsetShowsNoUncommittedOne(t *testing.T) {
	disks := syncStalls()
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Nodes[0]
		createOn(t, c, leader)
		reader, writer := leader.Client(), leader.Client()
		publish(t, writer, "t", 0, 10)
		require.NoError(t, writer.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 1}))
		resume := disks.begin(t, c.Others(leader)...)
		leader.Isolate() // for no time, so that the confirmation waits

		var calls sync.WaitGroup
		var got []protocol.GroupStart
		var readErr, commitErr error
		calls.Go(func() { got, readErr = reader.Committed(t.Context(), "g", "t", 0) })
		synctest.Wait()
		calls.Go(func() { commitErr = writer.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 2}) })
		synctest.Wait()
		c.Heal()
		synctest.Wait()
		resume()
		calls.Wait()
		require.NoError(t, errors.Join(readErr, commitErr))
		require.EqualValues(t, 1, got[0].Committed)
	}, clustertest.Options{Fault: disks.fault})
}
