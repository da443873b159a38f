package kafka

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/testenv"
)

func TestOldestLoginMakesRoomAtTheLimitOfConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.gateways[0].config.MaxConnections = 2
		e.gateways[0].restart()
		older := e.socketFrom(1)
		testenv.Sleep(time.Second)
		newer := e.socketFrom(2)
		testenv.Sleep(2 * crowdedLoginTimeout)
		require.True(t, older.closed())
		require.False(t, newer.closed())
		require.True(t, e.logsIn(3, "ann", annsPassword))
	})
}

func TestNewConnectionsWaitWhileTheGatewayIsBusy(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			var options []kgo.Opt
			if encrypted {
				options = append(options, e.encrypt())
			}
			turns := &e.gateways[0].turns
			turns.Busy = func() bool { return true }
			var clients sync.WaitGroup
			for range runtime.GOMAXPROCS(0) + 1 { // more than get their turn at once
				c := e.franz(options...)
				clients.Go(func() { assert.NoError(t, c.Ping(t.Context())) })
			}
			synctest.Wait()
			waiting, _ := turns.Stats()
			assert.NotZero(t, waiting)
			clients.Wait()
			testenv.Sleep(time.Second) // the queue's goroutine ends
		})
	}
}
