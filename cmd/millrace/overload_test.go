package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// overloadClients is the number of misbehaving clients: MILLRACE_OVERLOAD, a few by default. The file
// MILLRACE_OVERLOAD_RECEIPTS gets one result line per case.
func overloadClients() int {
	if n, err := strconv.Atoi(os.Getenv("MILLRACE_OVERLOAD")); err == nil {
		return n
	}
	return 200
}

// Limits on the broker's resident memory in bytes: with 10,000 connections that have just sent HELLO, and with as many
// that send incomplete frames, in addition to the default budget of 256 MiB.
const (
	idleMemory  = 80 << 20
	lorisMemory = 256<<20 + 64<<20
)

// kilobytes reads a line of /proc/PID/status.
func (p *process) kilobytes(t *testing.T, name string) int64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	if err != nil {
		t.Skip("no /proc")
	}
	_, rest, ok := bytes.Cut(text, []byte(name+":"))
	require.True(t, ok)
	n, err := strconv.ParseInt(string(bytes.Fields(rest)[0]), 10, 64)
	require.NoError(t, err)
	return n << 10
}

// helloFrame returns an encoded HELLO request.
func helloFrame() []byte {
	m := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Client: "flood"}
	return requestFrame(protocol.OpHello, 0, 1, "", m.AppendTo(nil))
}

func requestFrame(op protocol.Opcode, handle uint32, id uint64, key string, args []byte) []byte {
	var h protocol.Header
	h.PutRequest(op, 0, 0, id, handle, len(key), len(args))
	return append(append(h[:], key...), args...)
}

func openFrame() []byte {
	m := protocol.Open{}
	return requestFrame(protocol.OpOpen, 0, 2, "t", m.AppendTo(nil))
}

// runFrame announces a run of 4 MiB and contains only part of it.
func runFrame() []byte {
	var h protocol.Header
	h.PutProduce(protocol.LevelTopic, 1, 1, protocol.MaxRun)
	var b protocol.Batch
	if err := b.Add(nil, make([]byte, 900<<10), nil); err != nil {
		panic(err)
	}
	return append(h[:], b.Seal()[:100]...)
}

func subscribeFrame() []byte {
	m := protocol.Subscribe{Subscription: 1, From: protocol.Start, Credit: 1 << 30}
	return requestFrame(protocol.OpSubscribe, 1, 3, "", m.AppendTo(nil))
}

// peers describes misbehaving clients. Each sends first on connecting, then drip one byte at a time, and reconnects
// when disconnected.
type peers struct {
	addr        string
	first, drip []byte
	flood       bool // each client reconnects continuously
	window      int  // bytes of the receive buffer; 0 = the system's

	rest  time.Duration // between two bytes of a peer
	stop  atomic.Bool
	comes atomic.Int64
	wg    sync.WaitGroup
}

func (c *peers) dial() (net.Conn, error) {
	nc, err := net.DialTimeout("tcp", c.addr, patience)
	if err != nil {
		return nil, err
	}
	c.comes.Add(1)
	if c.window > 0 {
		if err := nc.(*net.TCPConn).SetReadBuffer(c.window); err != nil {
			return nil, err
		}
	}
	_, err = nc.Write(c.first)
	return nc, err
}

// start runs n of the clients.
func (c *peers) start(t *testing.T, n int) {
	const hands = 16
	for h := range hands {
		ready := make(chan struct{})
		c.wg.Go(func() {
			var mine []net.Conn
			for i := h; i < n; i += hands {
				if nc, err := c.dial(); err == nil {
					mine = append(mine, nc)
				}
			}
			close(ready)
			for k := 0; !c.stop.Load(); k++ {
				for i := range mine {
					if c.stop.Load() {
						break
					}
					_, err := mine[i].Write(c.drip[:min(len(c.drip), 1)])
					if c.flood {
						<-time.After(5 * time.Millisecond) // per goroutine
					}
					if c.flood || err != nil {
						mine[i].Close()
						if nc, err := c.dial(); err == nil {
							mine[i] = nc
						}
					}
				}
				if !c.flood {
					<-time.After(c.rest)
				}
			}
			for _, nc := range mine {
				nc.Close()
			}
		})
		<-ready
	}
}

func (c *peers) end() {
	c.stop.Store(true)
	c.wg.Wait()
}

// overloadReceipt is the result of one case.
type overloadReceipt struct {
	Case        string  `json:"case"`
	Peers       int     `json:"peers"`
	Came        int64   `json:"came"`
	Kernel      string  `json:"kernel"`
	Processors  int     `json:"processors"`
	At          string  `json:"at"`
	RSSBefore   int64   `json:"rss_before_bytes"`
	RSS         int64   `json:"rss_bytes"`
	RSSPeak     int64   `json:"rss_peak_bytes"`
	Connections uint64  `json:"connections"`
	P50Alone    float64 `json:"p50_alone_us"`
	P99Alone    float64 `json:"p99_alone_us"`
	P50         float64 `json:"p50_us"`
	P99         float64 `json:"p99_us"`
}

func (r *overloadReceipt) write(t *testing.T) {
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	r.Kernel, r.Processors, r.At = strings.TrimSpace(string(kernel)), runtime.NumCPU(), time.Now().UTC().Format(time.RFC3339)
	line, err := json.Marshal(r)
	require.NoError(t, err)
	t.Logf("%s", line)
	if name := os.Getenv("MILLRACE_OVERLOAD_RECEIPTS"); name != "" {
		f, err := os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
		require.NoError(t, err)
		_, err = f.Write(append(line, '\n'))
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
}

// latencies sends at least 100 messages in sequence, for at least long. It returns the median and the 99th percentile
// of the time to their acks, in µs.
func latencies(t *testing.T, p *client.Producer, long time.Duration) (p50, p99 float64) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	var list []time.Duration
	for start := time.Now(); len(list) < 100 || time.Since(start) < long; {
		began := time.Now()
		_, err := p.Send(ctx, client.Message{Topic: "good", Value: []byte("good")})
		require.NoError(t, err)
		list = append(list, time.Since(began))
	}
	slices.Sort(list)
	at := func(share float64) float64 {
		return float64(list[int(share*float64(len(list)-1))].Nanoseconds()) / 1000
	}
	return at(0.5), at(0.99)
}

// With many idle or malicious clients, the broker's memory stays bounded, and it serves a normal client on both an
// existing and a new connection.
func TestMisbehavingClientsDoNotStarveANormalClient(t *testing.T) {
	n := overloadClients()
	if n < 1000 { // larger runs are measurements
		t.Parallel()
	}
	for name, c := range map[string]*peers{
		"idle":                          {first: helloFrame()},
		"slow before HELLO":             {first: helloFrame()[:10], drip: []byte{0}},
		"slow in a run":                 {first: slices.Concat(helloFrame(), openFrame(), runFrame()), drip: []byte{0}},
		"flood":                         {flood: true},
		"consumers that take nothing":   {first: slices.Concat(helloFrame(), openFrame(), subscribeFrame()), window: 4096},
		"requests without reading them": {first: slices.Concat(helloFrame(), bytes.Repeat(openFrame(), 200)), window: 4096},
	} {
		t.Run(name, func(t *testing.T) {
			p := launchBroker(t, t.TempDir(), "--limits.connections", "12000", "--durability", "written", "--topic.segment_bytes", "16MiB")
			c.addr = p.ports.Client
			good, err := client.Open(context.Background(), c.addr)
			require.NoError(t, err)
			defer func() { require.NoError(t, good.Close()) }()
			producer, err := good.NewProducer()
			require.NoError(t, err)
			for range 8 {
				_, err = producer.Send(context.Background(), client.Message{Topic: "t", Value: make([]byte, 900<<10)})
				require.NoError(t, err)
			}
			var long time.Duration
			c.rest = 100 * time.Millisecond
			if n >= 1000 {
				c.rest, long = 2*time.Second, 10*time.Second
			}
			r := overloadReceipt{Case: name, Peers: n}
			latencies(t, producer, long/10) // warm
			r.P50Alone, r.P99Alone = latencies(t, producer, long)
			r.RSSBefore = p.kilobytes(t, "VmRSS")
			c.start(t, n)
			r.P50, r.P99 = latencies(t, producer, long)
			stats, err := good.Stats(context.Background())
			require.NoError(t, err)
			r.Connections = stats.Get("connections")
			another, err := client.Open(context.Background(), c.addr, client.WaitForBroker(patience))
			require.NoError(t, err, "a new client comes in")
			require.NoError(t, another.Close())
			r.RSS, r.RSSPeak, r.Came = p.kilobytes(t, "VmRSS"), p.kilobytes(t, "VmHWM"), c.comes.Load()
			r.write(t)
			c.end()
			if name == "idle" {
				require.LessOrEqual(t, r.RSS, int64(idleMemory))
			}
			require.LessOrEqual(t, r.RSSPeak, int64(lorisMemory))
			require.Eventually(t, func() bool {
				stats, err := good.Stats(context.Background())
				return err == nil && stats.Get("connections") == 1 && stats.Get("bytes_buffered") <= 1<<20 // which the good one may hold
			}, patience, look, "nothing of them is left")
		})
	}
}
