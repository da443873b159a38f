package netutil

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fromHost is a connection from 192.0.2.host.
type fromHost struct {
	net.Conn
	host byte
}

func (c fromHost) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, c.host)} }

// manualQueue gives turns only when the test calls round.
func manualQueue(limit int) *HandshakeQueue {
	return &HandshakeQueue{Limit: limit, pacing: true, Busy: func() bool { return true }}
}

func addWaiters(q *HandshakeQueue, host byte, n int) (turns []<-chan error) {
	for range n {
		turns = append(turns, q.Enter(fromHost{host: host}, nil).enqueue(false))
	}
	return turns
}

func TestBusyProcessGivesFewerTurns(t *testing.T) {
	perRound := max(1, runtime.GOMAXPROCS(0)/2)
	for busy, rounds := range map[bool]int{false: 2*busyTicks + 1, true: 3} {
		synctest.Test(t, func(t *testing.T) {
			q := manualQueue(100 * perRound)
			q.Busy = func() bool { return busy }
			addWaiters(q, 1, q.Limit)
			go q.pace()
			time.Sleep(2*busyTicks*tick + tick/2)
			waiting, _ := q.Stats()
			time.Sleep(time.Minute)
			require.Equal(t, rounds*perRound, q.Limit-waiting)
			waiting, _ = q.Stats()
			require.Zero(t, waiting, "no ticket was returned, and that held up nobody")
		})
	}
}

func TestLateWakeUpsDoNotMultiplyThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds = 5
		q := manualQueue(rounds * max(1, runtime.GOMAXPROCS(0)/2))
		checks := 0
		q.Busy = func() bool {
			checks++
			time.Sleep(busyTicks * tick) // another process has the processor
			return true
		}
		addWaiters(q, 1, q.Limit)
		q.pace()
		require.Equal(t, rounds, checks)
	})
}

func TestOnlyALongQueueServesTheNewestFirst(t *testing.T) {
	q := manualQueue(100)
	turns := addWaiters(q, 1, shortQueue+1)
	q.round(1)
	require.Len(t, turns[shortQueue], 1)
	q.round(1)
	require.Len(t, turns[0], 1)
}

func TestOneHostCannotTakeEveryTurn(t *testing.T) {
	q := manualQueue(1000)
	other := addWaiters(q, 1, 1)[0]
	addWaiters(q, 2, 500)
	q.round(2)
	require.Len(t, other, 1)
}

func TestDeadlineStartsWithTheTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := manualQueue(1)
		ticket := q.Enter(fromHost{}, nil)
		ticket.enqueue(false)
		time.Sleep(time.Minute)
		require.Zero(t, ticket.Elapsed())
		q.round(1)
		require.Zero(t, ticket.Elapsed())
		time.Sleep(HandshakeGrace)
		require.False(t, q.hasRoom())
	})
}

func TestFullQueueEvictsTheOldestAfterItsGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := manualQueue(2)
		evicted := false
		q.Enter(fromHost{}, func() { evicted = true })
		turn := addWaiters(q, 1, 1)[0]
		require.False(t, q.hasRoom())
		q.AwaitRoom(t.Context())
		addWaiters(q, 1, 1)
		require.True(t, evicted)
		require.Empty(t, turn)
		addWaiters(q, 1, 1)
		require.ErrorIs(t, <-turn, ErrOverloaded)
	})
}

func TestWaitEndsAtMaxWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := manualQueue(2)
		q.MaxWait = time.Second
		late := addWaiters(q, 1, 1)[0]
		time.Sleep(q.MaxWait)
		fresh := addWaiters(q, 1, 1)[0]
		q.round(1)
		require.ErrorIs(t, <-late, ErrOverloaded)
		require.NoError(t, <-fresh)
	})
}

func TestPeerThatLeftGetsNoHandshake(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	server, err := l.Accept()
	require.NoError(t, err)
	defer server.Close()
	ticket := (&HandshakeQueue{Limit: 1}).Enter(server, nil)
	require.NoError(t, ticket.wait(t.Context(), true))

	require.NoError(t, client.Close())
	_, err = io.ReadAll(server)
	require.NoError(t, err)
	require.ErrorIs(t, ticket.wait(t.Context(), true), ErrHandshakeAbandoned)
	require.NoError(t, ticket.Wait(t.Context()), "without TLS, a client may send everything and then only read")
}

func TestHTTPSRestartsTheDeadlineAndRefusesWithoutAnAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := manualQueue(1)
		config := q.HTTPS(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return nil, errors.New("it had its turn")
		}}, time.Second)
		connect := func() <-chan error {
			client, server := net.Pipe()
			require.NoError(t, server.SetDeadline(time.Now().Add(time.Second)))
			result := make(chan error, 1)
			go tls.Server(server, config).Handshake()
			go func() { result <- tls.Client(client, &tls.Config{ServerName: "broker"}).Handshake() }()
			time.Sleep(time.Minute)
			return result
		}
		first, second := connect(), connect()
		require.ErrorIs(t, <-first, io.EOF)
		q.round(1)
		require.ErrorContains(t, <-second, "remote error", "the server could still write")
	})
}

func TestBacklogSlowsTheTurnsWithoutStoppingThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := manualQueue(10 * runtime.GOMAXPROCS(0))
		q.Backlog = func() bool { return true }
		addWaiters(q, 1, q.Limit)
		start := time.Now()
		q.pace()
		require.Greater(t, time.Since(start), 500*time.Millisecond)
		require.Zero(t, q.waiting.Len())
	})
}
