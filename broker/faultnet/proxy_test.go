package faultnet_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/faultnet"
)

// patience is how long things that must happen may take on a busy machine.
const patience = 2 * time.Minute

const tick = 2 * time.Millisecond

// proxy starts one that ends with the test, and then leaves nothing behind.
func proxy(t testing.TB, target string, plan faultnet.Plan) *faultnet.Proxy {
	t.Helper()
	p, err := faultnet.Start(target, 1, plan)
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, p.Close())
		assert.NoError(t, p.Close())
		for _, name := range []string{"faultnet.(*pair)", "faultnet.(*Proxy).accept"} {
			// A goroutine that has said that it is done has yet to return.
			if !assert.Eventually(t, func() bool { return !strings.Contains(stacks(), name) }, patience, tick) {
				t.Log(stacks())
			}
		}
	})
	return p
}

func stacks() string {
	b := make([]byte, 4<<20)
	return string(b[:runtime.Stack(b, true)])
}

// files counts the open file descriptors of this process.
func files(t testing.TB) int {
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Skip("no /proc/self/fd")
	}
	return len(list)
}

// echo answers every byte with itself, and the end with an end.
func echo(t testing.TB) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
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

func dial(t testing.TB, addr string) *net.TCPConn {
	t.Helper()
	nc, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	require.NoError(t, nc.SetDeadline(time.Now().Add(patience)))
	t.Cleanup(func() { nc.Close() })
	return nc.(*net.TCPConn)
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
		t.Run(name, func(t *testing.T) {
			p := proxy(t, echo(t), faultnet.Always(faultnet.Faults{Up: s, Down: s}))
			began := time.Now()
			nc := dial(t, p.Addr())
			got, err := say(nc, data, len(data))
			require.NoError(t, err)
			require.Equal(t, data, got)
			if s.Rate > 0 {
				require.Greater(t, time.Since(began), time.Duration(len(data))*time.Second/time.Duration(s.Rate))
			}
			require.NoError(t, nc.CloseWrite())
			_, err = nc.Read(got)
			require.ErrorIs(t, err, io.EOF)
			require.Eventually(t, func() bool { return p.Live() == 0 }, patience, tick)
			require.Equal(t, 1, p.Taken())
		})
	}
}

func TestEndsComeAfterTheirBytes(t *testing.T) {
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
			before := files(t)
			p := proxy(t, echo(t), faultnet.Always(c.faults))
			if c.faults.Refuse { // before connect returned, or behind it
				nc, err := net.Dial("tcp", p.Addr())
				if err == nil {
					_, err = nc.Read(make([]byte, 1))
					nc.Close()
				}
				require.Error(t, err)
				return
			}
			nc := dial(t, p.Addr())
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
			require.Equal(t, 1, p.Ended())
			require.NoError(t, p.Close())
			require.NoError(t, nc.Close())
			require.Eventually(t, func() bool { return files(t) <= before+1 }, patience, tick) // the echo's listener
		})
	}
}

func TestAStallHoldsAndLosesNothing(t *testing.T) {
	p := proxy(t, echo(t), nil)
	nc := dial(t, p.Addr())
	_, err := say(nc, []byte("a"), 1)
	require.NoError(t, err)
	p.Set(faultnet.Faults{Down: faultnet.Stream{End: faultnet.Stall}})
	_, err = nc.Write([]byte("bcd"))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return p.Ended() == 1 }, patience, tick)
	p.Set(faultnet.Faults{})
	got := make([]byte, 3)
	_, err = io.ReadFull(nc, got)
	require.NoError(t, err)
	require.Equal(t, "bcd", string(got))
}

func TestAStreamWithAHoleInItIsResetWhenItHeals(t *testing.T) {
	p := proxy(t, echo(t), nil)
	nc := dial(t, p.Addr())
	p.Set(faultnet.Faults{Up: faultnet.Stream{End: faultnet.Hole}})
	_, err := nc.Write([]byte("lost"))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return p.Ended() == 1 }, patience, tick)
	p.Set(faultnet.Faults{})
	_, err = nc.Write([]byte("more"))
	require.NoError(t, err)
	_, err = nc.Read(make([]byte, 9))
	require.Error(t, err)
	require.False(t, timeout(err))
}

func TestTheSeedDecides(t *testing.T) {
	run := func() string {
		var seen strings.Builder
		p := proxy(t, echo(t), func(n int, r *rand.Rand) faultnet.Faults {
			after := 1 + r.Int64N(50)
			seen.WriteString(string(rune('a' + after)))
			return faultnet.Faults{Down: faultnet.Stream{After: after, End: faultnet.Close}}
		})
		for range 5 {
			nc := dial(t, p.Addr())
			_, err := say(nc, make([]byte, 100), 100)
			require.Error(t, err)
		}
		require.NoError(t, p.Close())
		return seen.String()
	}
	require.Equal(t, run(), run())
}
