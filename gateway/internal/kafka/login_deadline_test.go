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
	"github.com/twmb/franz-go/pkg/kmsg"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv"
)

// beginSCRAM sends the first message of ann's login, and returns the function that completes it.
func (s *socket) beginSCRAM() (finish func()) {
	session, first, err := saslscram.Auth{User: "ann", Pass: annsPassword}.AsSha256Mechanism().Authenticate(s.t.Context(), "")
	require.NoError(s.t, err)
	s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: scram.Mechanism})
	challenge, ok := s.sasl(string(first))
	require.True(s.t, ok)
	return func() {
		_, proof, err := session.Challenge([]byte(challenge))
		require.NoError(s.t, err)
		_, ok := s.sasl(string(proof))
		require.True(s.t, ok)
	}
}

func TestSlowLoginFinishesWhileThereIsRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startGuarded(t, false).socket()
		testenv.Sleep(2 * crowdedLoginTimeout)
		finish := s.beginSCRAM()
		testenv.Sleep(4 * crowdedLoginTimeout)
		finish()
	})
}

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

func TestSlowLoginMakesRoomAtTheLimitOfMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		silent := e.socket()
		require.False(t, silent.closed())
		clients := e.gateways[0].clients()
		clients.SetMemoryLimit(64 << 20)
		clients.Add(clients.Room(clientmem.NewClient))
		testenv.Sleep(crowdedLoginTimeout)
		require.True(t, silent.closed())
	})
}

func TestSilentLoginMakesRoomForItsHostBeforeOneThatComputes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		finish := e.socketFrom(1).beginSCRAM()
		testenv.Sleep(time.Second)
		for range maxLoginSlots - 1 {
			e.socketFrom(1).ask(&kmsg.ApiVersionsRequest{})
		}
		require.True(t, e.logsIn(1, "ann", annsPassword))
		finish()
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
			turns := &e.gateways[0].handshakes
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
