package kafka

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestShareFetchOfAClosedConnectionTakesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(0, client.MaxAttempts(1))
		k := e.taker()
		k.send(k.request(1))
		testenv.Sleep(100 * time.Millisecond)
		require.NoError(t, k.Close())
		testenv.Sleep(100 * time.Millisecond)
		e.publishJobs("0")
		testenv.Sleep(time.Minute)
		require.Equal(t, "0-0#1", e.taker().take(1))
	})
}

// lateReader delays what it reads while slow is set.
type lateReader struct {
	net.Conn
	slow *atomic.Bool
}

func (c lateReader) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.slow.Load() {
		time.Sleep(2 * leaderWait)
	}
	return n, err
}

func TestShareRecordsThatArriveAfterTheirSessionCountNoDelivery(t *testing.T) {
	for _, end := range []string{"session", "connection"} {
		t.Run(end, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := startCluster(t, 1).withJobs(2, client.MaxAttempts(1))
				var slow atomic.Bool
				dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
					nc, err := e.cluster.Dial(ctx, network, addr)
					return lateReader{nc, &slow}, err
				}
				e.gateways[0].config.Broker = upstream.New(upstream.Config{Addr: e.cluster.Nodes[0].Addr, Dial: dial})
				e.gateways[0].restart()
				e.cluster.Settle()
				k := e.taker()
				require.Equal(t, "0-0#1", k.take(1))
				require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))

				slow.Store(true)
				q := k.request(1)
				q.MaxWaitMillis = 0
				require.Empty(t, k.result(k.ask(q)))
				if end == "session" {
					k.epoch = closingEpoch
					k.send(k.request(0))
				} else {
					require.NoError(t, k.Close())
				}
				slow.Store(false)
				testenv.Sleep(2 * time.Second)
				require.Equal(t, "1-1#1", e.taker().take(1))
			})
		})
	}
}

func TestShareRecordsBehindAnUnreadableBatchAreDelivered(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(1, client.MaxAttempts(1))
		e.skipSequences(0, 2)
		e.publishJobs("3", "4")
		k := e.taker()
		require.Equal(t, []string{"0-0#1", "3-4#1"}, strings.Fields(k.take(9)+" "+k.take(9)))
	})
}

func TestShareLocksOutlastTheIdleTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(1, client.Visibility(time.Hour))
		k := e.taker()
		require.Equal(t, "0-0#1", k.take(1))
		testenv.Sleep(idleTimeout + time.Minute)
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
		testenv.Sleep(idleTimeout + time.Minute)
		e.requireNoMemoryInUse()
	})
}

func TestShareFetchReusesTheMemoryOfItsAcknowledgements(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(2 * freeLocks)
		e.limitMemory(2 * (shareSessionSize + sharePartitionSize))
		k := e.taker()
		require.Equal(t, "0-15#1", k.take(freeLocks))
		require.Equal(t, "16-31#1", k.take(freeLocks, ackOf(0, 15, ackAccept)))
	})
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareMemberCannotAcknowledgeAfterItsLockExpired(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(2)
		slow, next := e.taker(), e.taker()
		require.Equal(t, "0-1#1", slow.take(2))
		testenv.Sleep(31 * time.Second)
		require.Equal(t, "0-0#2", next.take(1))
		require.NoError(t, next.settle(ackOf(0, 0, ackAccept)))
		require.Equal(t, kerr.InvalidRecordState, slow.settle(ackOf(0, 0, ackAccept)), "another member has accepted it")
		require.Equal(t, kerr.InvalidRecordState, slow.settle(ackOf(1, 1, ackAccept)), "it is available again")
	})
}
