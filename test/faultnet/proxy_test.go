package faultnet_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/faultnet"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// patience bounds every wait. It is long enough for many default timeouts in a row.
const patience = time.Hour

// transport is the network that a test runs on.
type transport struct {
	listen  func(addr string) (net.Listener, error)
	connect func(ctx context.Context, network, addr string) (net.Conn, error)
	start   func(target string, seed uint64, plan faultnet.Plan) (*faultnet.Proxy, error)
	options []client.Option
}

var (
	inMemory = transport{listen: memnet.Listen, connect: memnet.Dial, start: startInMemory}
	tcp      = transport{
		listen:  func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		connect: new(net.Dialer).DialContext,
		start:   faultnet.Start,
		options: []client.Option{client.Backoff(time.Millisecond, 10*time.Millisecond)}, // pauses take real time
	}
)

// runSubtest runs a subtest in a bubble of its own, which fails it if a goroutine is left.
func runSubtest(t *testing.T, name string, test func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { testenv.Run(t, test) })
}

// proxy starts a proxy that ends with the test.
func (tr transport) proxy(t testing.TB, target string, plan faultnet.Plan) *faultnet.Proxy {
	t.Helper()
	p, err := tr.start(target, 1, plan)
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, p.Close())
		assert.NoError(t, p.Close())
	})
	return p
}

// files counts the open file descriptors of this process.
func files(t testing.TB) int {
	list, err := os.ReadDir("/dev/fd")
	require.NoError(t, err)
	return len(list)
}

// echo answers every byte with itself, and the end with an end.
func (tr transport) echo(t testing.TB) string {
	l, err := tr.listen("127.0.0.1:0")
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				defer nc.Close()
				io.Copy(struct{ io.Writer }{nc}, struct{ io.Reader }{nc}) // splice would keep pipes
			})
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
	return l.Addr().String()
}

func (tr transport) dial(t testing.TB, addr string) net.Conn {
	t.Helper()
	nc, err := tr.connect(t.Context(), "tcp", addr)
	require.NoError(t, err)
	require.NoError(t, nc.SetDeadline(time.Now().Add(patience)))
	t.Cleanup(func() { nc.Close() })
	return nc
}

// say writes b and returns what comes back until n bytes came or the connection ends.
func say(nc net.Conn, b []byte, n int) ([]byte, error) {
	go nc.Write(b)
	got := make([]byte, n)
	n, err := io.ReadFull(nc, got)
	return got[:n], err
}

func timeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
}

func TestBytesPassWhateverTheirPieces(t *testing.T) {
	data := bytes.Repeat([]byte("0123456789abcdef"), 500)
	for name, s := range map[string]faultnet.Stream{"plain": {}, "pieces": {Pieces: 7}, "delayed": {Delay: time.Millisecond}, "slow": {Rate: 1 << 20}} {
		runSubtest(t, name, func(t *testing.T) {
			p := inMemory.proxy(t, inMemory.echo(t), faultnet.Always(faultnet.Faults{Up: s, Down: s}))
			began := time.Now()
			nc := inMemory.dial(t, p.Addr())
			got, err := say(nc, data, len(data))
			require.NoError(t, err)
			require.Equal(t, data, got)
			if s.Rate > 0 {
				require.Greater(t, time.Since(began), time.Duration(len(data))*time.Second/time.Duration(s.Rate))
			}
			require.NoError(t, nc.(*memnet.Conn).CloseWrite())
			_, err = nc.Read(got)
			require.ErrorIs(t, err, io.EOF)
			synctest.Wait()
			require.Zero(t, p.Live())
			require.Equal(t, 1, p.Taken())
		})
	}
}

func TestEndsComeAfterTheirBytes(t *testing.T) { endsComeAfterTheirBytes(t, inMemory, testenv.Run) }

func TestEndsComeAfterTheirBytesOnTCPAndLeakNoDescriptor(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		tcp.echo(t) // starts the runtime's poller, which has descriptors of its own
		before := files(t)
		endsComeAfterTheirBytes(t, tcp, func(t *testing.T, test func(*testing.T)) { test(t) })
		require.Equal(t, before, files(t))
	})
}

func endsComeAfterTheirBytes(t *testing.T, tr transport, run func(*testing.T, func(*testing.T))) {
	data := bytes.Repeat([]byte("x"), 1000)
	for name, c := range map[string]struct {
		faults faultnet.Faults
		got    int
		end    error // nil = any but silence
	}{
		"up close":   {faultnet.Faults{Up: faultnet.Stream{After: 300, End: faultnet.HalfClose}}, 300, io.EOF},
		"down close": {faultnet.Faults{Down: faultnet.Stream{After: 300, End: faultnet.Close}}, 300, nil},
		"down half":  {faultnet.Faults{Down: faultnet.Stream{After: 7, End: faultnet.HalfClose}}, 7, io.EOF},
		"up hole":    {faultnet.Faults{Up: faultnet.Stream{After: 5, End: faultnet.Hole}}, 5, os.ErrDeadlineExceeded},
		"down hole":  {faultnet.Faults{Down: faultnet.Stream{After: 5, End: faultnet.Hole}}, 5, os.ErrDeadlineExceeded},
		"down stall": {faultnet.Faults{Down: faultnet.Stream{After: 5, End: faultnet.Stall}}, 5, os.ErrDeadlineExceeded},
		"reset":      {faultnet.Faults{Down: faultnet.Stream{After: 1, End: faultnet.Reset}}, -1, syscall.ECONNRESET},
		"refused":    {faultnet.Faults{Refuse: true}, 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T) {
				p := tr.proxy(t, tr.echo(t), faultnet.Always(c.faults))
				if c.faults.Refuse { // before connect returned, or behind it
					nc, err := tr.connect(t.Context(), "tcp", p.Addr())
					if err == nil {
						_, err = nc.Read(make([]byte, 1))
						nc.Close()
					}
					require.Error(t, err)
					return
				}
				nc := tr.dial(t, p.Addr())
				got, err := say(nc, data, max(c.got, 1))
				if err == nil { // and nothing comes behind it
					if errors.Is(c.end, os.ErrDeadlineExceeded) {
						require.NoError(t, nc.SetReadDeadline(time.Now().Add(100*time.Millisecond)))
					}
					_, err = nc.Read(make([]byte, 1))
				}
				require.True(t, c.got < 0 || len(got) == c.got, "%d", len(got)) // a RST may take what came before with it
				if c.end != nil {
					require.ErrorIs(t, err, c.end)
				} else {
					require.Error(t, err)
					require.False(t, timeout(err), "%v", err)
				}
				require.NoError(t, p.Close())
				require.Equal(t, 1, p.Ended())
			})
		})
	}
}

func TestAStallHoldsAndLosesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := inMemory.proxy(t, inMemory.echo(t), nil)
		nc := inMemory.dial(t, p.Addr())
		_, err := say(nc, []byte("a"), 1)
		require.NoError(t, err)
		p.Set(faultnet.Faults{Down: faultnet.Stream{End: faultnet.Stall}})
		_, err = nc.Write([]byte("bcd"))
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, 1, p.Ended())
		p.Set(faultnet.Faults{})
		got := make([]byte, 3)
		_, err = io.ReadFull(nc, got)
		require.NoError(t, err)
		require.Equal(t, "bcd", string(got))
	})
}

func TestAStreamWithAHoleInItIsResetWhenItHeals(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := inMemory.proxy(t, inMemory.echo(t), nil)
		nc := inMemory.dial(t, p.Addr())
		p.Set(faultnet.Faults{Up: faultnet.Stream{End: faultnet.Hole}})
		_, err := nc.Write([]byte("lost"))
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, 1, p.Ended())
		p.Set(faultnet.Faults{})
		_, err = nc.Write([]byte("more"))
		require.NoError(t, err)
		_, err = nc.Read(make([]byte, 9))
		require.Error(t, err)
		require.False(t, timeout(err))
	})
}

func TestTheSeedDecides(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		run := func() string {
			var seen strings.Builder
			p := inMemory.proxy(t, inMemory.echo(t), func(n int, r *rand.Rand) faultnet.Faults {
				after := 1 + r.Int64N(50)
				seen.WriteString(string(rune('a' + after)))
				return faultnet.Faults{Down: faultnet.Stream{After: after, End: faultnet.Close}}
			})
			for range 5 {
				nc := inMemory.dial(t, p.Addr())
				_, err := say(nc, make([]byte, 100), 100)
				require.Error(t, err)
			}
			require.NoError(t, p.Close())
			return seen.String()
		}
		require.Equal(t, run(), run())
	})
}

// startInMemory is faultnet.Start on the in-memory network.
func startInMemory(target string, seed uint64, plan faultnet.Plan) (*faultnet.Proxy, error) {
	l, err := memnet.Listen("127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return faultnet.Serve(l, func() (net.Conn, error) { return memnet.Dial(context.Background(), "tcp", target) }, seed, plan), nil
}
