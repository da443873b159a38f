package wire

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// waitingConns returns a prober with connections to one node, each of which waits for an answer.
func waitingConns(t *testing.T, n int) (*prober, []*Conn, []<-chan verdict) {
	peer := NewPeer(t.Context(), Config{}, "a:1", "b:1")
	conns := make([]*Conn, n)
	verdicts := make([]<-chan verdict, n)
	for i := range conns {
		conns[i] = &Conn{peer: peer, addr: "a:1"}
		conns[i].sent.runs = 1
		probe := peer.prober.add(conns[i])
		verdicts[i] = probe.verdicts
		t.Cleanup(func() { peer.prober.remove(probe) })
	}
	return &peer.prober, conns, verdicts
}

// countEnded takes all verdicts, and returns how many end a connection.
func countEnded(verdicts []<-chan verdict) (ended int) {
	for _, each := range verdicts {
		for len(each) > 0 {
			if <-each == verdictOverdue {
				ended++
			}
		}
	}
	return ended
}

func TestAllConnectionsToAFrozenNodeEndTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, conns, verdicts := waitingConns(t, 100)
		conns[0].reads.Add(1)
		for range 1 + probeTimeout {
			p.step()
		}
		require.Equal(t, 99, countEnded(verdicts), "all but the one that was heard last")
	})
}

func TestANodeThatAnswersOthersLosesOneConnectionInAStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, conns, verdicts := waitingConns(t, 100)
		for range 1 + probeTimeout {
			conns[0].reads.Add(1)
			p.step()
		}
		require.Equal(t, 1, countEnded(verdicts))

		conns[0].reads.Add(1)
		p.step()
		require.Empty(t, verdicts[1], "it is already closing")
		require.Equal(t, verdictOverdue, <-verdicts[2])
	})
}

func TestAConnectionThatIsWaitedForEndsBeforeAnIdleOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, conns, verdicts := waitingConns(t, 3)
		for step := range 1 + probeTimeout {
			if step == probeTimeout {
				conns[1].sent.runs = 0
			}
			conns[0].reads.Add(1)
			p.step()
		}
		require.Equal(t, 1, countEnded(verdicts[2:]))
	})
}

func TestOnlySomeStreamsConnectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dialing atomic.Int32
		refuse := make(chan struct{})
		dial := func(context.Context, string, string) (net.Conn, error) {
			dialing.Add(1)
			<-refuse
			return nil, syscall.ECONNREFUSED
		}
		peer := NewPeer(t.Context(), Config{Dial: dial, DialTimeout: time.Minute}, "a:1")
		for range 2 * maxConnecting {
			go func() {
				_, err := peer.Stream(t.Context(), nil)
				assert.ErrorIs(t, err, syscall.ECONNREFUSED)
			}()
		}
		synctest.Wait()
		assert.EqualValues(t, maxConnecting, dialing.Load())
		close(refuse)
		synctest.Wait()
		require.EqualValues(t, 2*maxConnecting, dialing.Load())
	})
}

func TestFewIdleConnectionsArePingedUnlessTheirNodeIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, conns, verdicts := waitingConns(t, 100)
		for _, c := range conns {
			c.sent.runs = 0
		}
		pingedAfter := func(steps int) (pinged int) {
			for range steps {
				p.step()
			}
			for _, each := range verdicts {
				pinged += len(each)
			}
			return pinged
		}
		require.Equal(t, maxIdlePings, pingedAfter(probeIdle))
		require.Equal(t, len(conns), pingedAfter(2))
	})
}
