package forward

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// slowDials is a cluster that completes one handshake for each tick.
type slowDials struct {
	Cluster
	ticks <-chan time.Time
	began atomic.Int32
}

func (*slowDials) Self() uint64 { return 1 }

func (*slowDials) RoundTrip(context.Context, uint64) (time.Duration, error) { return 0, nil }

func (c *slowDials) Dial(ctx context.Context, _ uint64) (net.Conn, error) {
	c.began.Add(1)
	select {
	case <-c.ticks:
		return new(net.TCPConn), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type anonymousClient struct{ Client }

func (anonymousClient) Origin() Origin { return Origin{} }

func TestBurstOfLinksWastesNoHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowDials{ticks: time.Tick(300 * time.Millisecond)}
		r := &Router{cluster: c}
		var opened atomic.Int32
		var dials sync.WaitGroup
		for range 100 {
			dials.Go(func() {
				if _, err := r.dials.dial(t.Context(), c, 2); !errors.Is(err, protocol.Throttled) && assert.NoError(t, err) {
					opened.Add(1)
				}
			})
		}
		synctest.Wait()
		dials.Go(func() {
			time.Sleep(time.Second / 2)
			assert.EqualValues(t, maxDialing+1, c.began.Load())
			assert.True(t, r.Backlog())
		})
		_, err := r.NewSession(anonymousClient{}).connect(2)
		dials.Wait()
		require.ErrorIs(t, err, protocol.Throttled)
		require.Equal(t, c.began.Load(), opened.Load())
		require.Empty(t, r.dials.byNode)
	})
}

func TestNodeThatAcceptsNoLinkIsNotCalledOverloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Router{cluster: new(slowDials)}
		var dials sync.WaitGroup
		for range 100 {
			dials.Go(func() {
				_, err := r.NewSession(anonymousClient{}).connect(2)
				assert.ErrorIs(t, err, protocol.NotLeader)
			})
		}
		synctest.Wait()
		assert.False(t, r.Backlog())
		dials.Wait()
	})
}
