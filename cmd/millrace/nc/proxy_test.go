package nc

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
)

// echo runs an echo server until the test ends.
func echo(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				_, _ = io.Copy(c, c)
				_ = c.Close()
			})
		}
	})
	t.Cleanup(func() { _ = l.Close(); wg.Wait() })
	return l.Addr().String()
}

// through sends b through a tap with faults to an echo and returns what comes back and what was seen.
func through(t *testing.T, f ProxyFaults, b []byte) (got []byte, events []ProxyEvent, err error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	var mu sync.Mutex
	go func() {
		done <- ServeProxy(ctx, l, ProxyOptions{To: echo(t), Faults: f, Observe: func(e ProxyEvent) error {
			mu.Lock()
			defer mu.Unlock()
			e.Bytes = bytes.Clone(e.Bytes)
			events = append(events, e)
			return nil
		}})
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	go func() {
		_, _ = c.Write(b)
		_ = c.(*net.TCPConn).CloseWrite()
	}()
	require.NoError(t, c.SetDeadline(time.Now().Add(2*time.Minute)))
	got, err = io.ReadAll(c)
	require.NoError(t, c.Close())
	cancel()
	require.NoError(t, <-done)
	mu.Lock()
	defer mu.Unlock()
	return got, events, err
}

func said(events []ProxyEvent, kind session.Kind) (b []byte) {
	for _, e := range events {
		if e.Kind == kind {
			b = append(b, e.Bytes...)
		}
	}
	return b
}

func TestBytesAreForwardedUnchanged(t *testing.T) {
	b := bytes.Repeat([]byte("0123456789"), 10_000)
	got, events, err := through(t, ProxyFaults{}, b)
	require.NoError(t, err)
	require.Equal(t, b, got)
	require.Equal(t, b, said(events, session.FromClient))
	require.Equal(t, b, said(events, session.FromBroker))
	require.Equal(t, session.Opened, events[0].Kind)
	require.Equal(t, session.BrokerClosed, events[len(events)-1].Kind)
}

func TestSplitAndDelayChangeNoByte(t *testing.T) {
	b := bytes.Repeat([]byte("abc"), 300)
	start := time.Now()
	got, _, err := through(t, ProxyFaults{Split: [2]int{1, 7}, Delay: [2]time.Duration{time.Microsecond, 20 * time.Microsecond}, Seed: 3}, b)
	require.NoError(t, err)
	require.Equal(t, b, got)
	require.Greater(t, time.Since(start), 900/7*time.Microsecond)
}

func TestSeedDeterminesFaultPositions(t *testing.T) {
	b := make([]byte, 5000)
	f := ProxyFaults{Flip: 0.01, Seed: 11, Only: "client"}
	first, events, err := through(t, f, b)
	require.NoError(t, err)
	require.NotEqual(t, b, first)
	require.Equal(t, first, said(events, session.FromClient), "what is recorded is what went on")
	second, _, err := through(t, f, b)
	require.NoError(t, err)
	require.Equal(t, first, second)
	f.Seed++
	third, _, err := through(t, f, b)
	require.NoError(t, err)
	require.NotEqual(t, first, third)
	flips := 0
	for _, c := range first {
		if c != 0 {
			require.Zero(t, c&(c-1), "one bit")
			flips++
		}
	}
	require.Len(t, faultsOf(events), flips, "each is told")
}

func faultsOf(events []ProxyEvent) (texts []string) {
	for _, e := range events {
		if e.Kind == session.Fault {
			texts = append(texts, string(e.Bytes))
		}
	}
	return texts
}

func TestConnectionsEndAtTheConfiguredByte(t *testing.T) {
	b := make([]byte, 5000)
	got, events, err := through(t, ProxyFaults{Truncate: [2]int64{100, 100}, Only: "client"}, b)
	require.NoError(t, err)
	require.Len(t, got, 100)
	require.Equal(t, []string{"client → broker: truncated after 100 bytes"}, faultsOf(events))
	got, events, err = through(t, ProxyFaults{Drop: [2]int64{50, 90}, Seed: 5, Only: "broker"}, b)
	require.True(t, err != nil || len(got) < 91, "the client sees a reset")
	require.Less(t, len(got), 91)
	require.Regexp(t, `^broker → client: connection dropped after [5-9]\d bytes$`, faultsOf(events)[0])
}

// The same bytes are changed however the input is split.
func TestFaultsDoNotDependOnReadBoundaries(t *testing.T) {
	f := &ProxyFaults{Flip: 0.05, Truncate: [2]int64{1, 2000}, Seed: 9}
	run := func(step int) (out []byte, notes []string) {
		l := newDirection(f, 7, true)
		for left := make([]byte, 2000); len(left) > 0; {
			n := min(step, len(left))
			m, end, more := l.inject(left[:n])
			out, notes = append(out, left[:m]...), append(notes, more...)
			left = left[n:]
			if end != goesOn {
				break
			}
		}
		return out, notes
	}
	want, wantNotes := run(2000)
	for step := 1; step < 50; step++ {
		got, notes := run(step)
		require.Equal(t, want, got)
		require.ElementsMatch(t, wantNotes, notes)
	}
	every, b := newDirection(&ProxyFaults{Flip: 1}, 1, true), make([]byte, 100)
	_, _, notes := every.inject(b)
	require.Len(t, notes, 100, "a probability of 1 leaves no byte")
	require.NotContains(t, string(b), "\x00")
	other := newDirection(f, 8, true)
	require.NotEqual(t, newDirection(f, 7, true).truncate, other.truncate)
}

func TestFaultsRoundTripThroughText(t *testing.T) {
	f := ProxyFaults{Seed: 4, Flip: 1e-5, Only: "broker"}
	var err error
	f.Delay, err = parseFaultDelay("10ms..1s")
	require.NoError(t, err)
	f.Drop, err = parseFaultBytes("1_000..2000")
	require.NoError(t, err)
	f.Split = [2]int{1, 7}
	require.Equal(t, "--delay 10ms..1s --split 1..7 --flip 1e-05 --drop 1000..2000 --only broker --seed 4", f.String())
	require.True(t, f.Some())
	require.False(t, (&ProxyFaults{Seed: 1}).Some())
	for _, bad := range []string{"", "x", "5..3", "0", "-1"} {
		_, err := parseFaultBytes(bad)
		require.Error(t, err, bad)
	}
	_, err = parseFaultDelay("2s..1s")
	require.Error(t, err)
}

func TestObserverEndsTheTap(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	full := errors.New("disk full")
	done := make(chan error, 1)
	go func() {
		done <- ServeProxy(context.Background(), l, ProxyOptions{To: "127.0.0.1:1", Observe: func(ProxyEvent) error { return full }})
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	require.ErrorIs(t, <-done, full)
	require.NoError(t, c.Close())
}

// A replay would wait forever for a close by the broker.
func TestStoppedTapRecordsNoBrokerCloseFirst(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	to, done := echo(t), make(chan error, 1)
	first := map[uint32]session.Kind{} // owned by the tap until it stops
	go func() {
		done <- ServeProxy(ctx, l, ProxyOptions{To: to, Observe: func(e ProxyEvent) error {
			if _, seen := first[e.Connection]; !seen && (e.Kind == session.ClientClosed || e.Kind == session.BrokerClosed) {
				first[e.Connection] = e.Kind
			}
			return nil
		}})
	}()
	const connections = 100
	for range connections {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Write([]byte("a"))
		require.NoError(t, err)
		_, err = c.Read(make([]byte, 1))
		require.NoError(t, err)
	}
	cancel()
	require.NoError(t, <-done)
	require.Len(t, first, connections)
	for connection, kind := range first {
		require.Equal(t, session.ClientClosed, kind, "connection %d", connection)
	}
}

// The tap learns of the close from a failed write.
func TestClientCloseDuringDeliveryIsAttributedToClient(t *testing.T) {
	client, far := net.Pipe()
	var order []session.Kind // owned by the tap until it stops
	p := &proxy{o: ProxyOptions{To: echo(t), Observe: func(e ProxyEvent) error {
		order = append(order, e.Kind)
		return nil
	}}}
	var wg sync.WaitGroup
	wg.Go(func() { p.forward(t.Context(), 1, deaf{client}) })
	_, err := far.Write([]byte("a"))
	require.NoError(t, err)
	wg.Wait()
	require.Equal(t, []session.Kind{session.Opened, session.FromClient, session.FromBroker, session.ClientClosed, session.BrokerClosed}, order)

	order = nil // and one whose broker is not reached yet when the tap is stopped
	stopped, stop := context.WithCancel(t.Context())
	stop()
	p.forward(stopped, 2, client)
	require.Equal(t, []session.Kind{session.Opened, session.ClientClosed, session.BrokerClosed}, order)
}

// deaf is a connection that cannot be written to.
type deaf struct{ net.Conn }

func (deaf) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }
