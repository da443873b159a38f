package nc_test

import (
	"bytes"
	"context"
	"flag"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/protocol"
)

// record makes the tests write the sessions that they otherwise play.
var record = flag.Bool("record", false, "write testdata/sessions")

// sessionDir holds the recorded sessions.
const sessionDir = "../../../testdata/sessions"

// scenes are the recorded scenarios. Each runs against the broker at addr.
var scenes = map[string]func(t *testing.T, addr string){
	"stream": sceneStream, "queue": sceneQueue, "group": sceneGroup, "delay": sceneDelay, "errors": sceneErrors,
}

// patience is the timeout of the tests.
const patience = 2 * time.Minute

func connect(t *testing.T, addr string) (context.Context, *client.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	c, err := client.Open(ctx, addr, client.Name("scene"))
	require.NoError(t, err)
	return ctx, c
}

func produce(t *testing.T, ctx context.Context, c *client.Client, messages ...client.Message) {
	t.Helper()
	p, err := c.NewProducer()
	require.NoError(t, err)
	for _, m := range messages {
		_, err := p.Send(ctx, m)
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(ctx))
}

func sceneStream(t *testing.T, addr string) {
	ctx, c := connect(t, addr)
	_, err := c.CreateTopic(ctx, "orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
	require.NoError(t, err)
	produce(t, ctx, c,
		client.Message{Topic: "orders", Key: []byte("a"), Value: []byte("one"), Headers: []client.Header{{Name: "from", Value: []byte("test")}}},
		client.Message{Topic: "orders", Key: []byte("b"), Value: []byte("two")},
		client.Message{Topic: "orders", Key: []byte("a")},
		client.Message{Topic: "orders", Key: []byte("c"), Value: bytes.Repeat([]byte("large "), 500), Lane: client.Normal})
	n := 0
	for _, err := range c.Read(ctx, "orders", client.Until(protocol.End)) {
		require.NoError(t, err)
		n++
	}
	require.Equal(t, 4, n)
	_, err = c.Offsets(ctx, "orders", protocol.End)
	require.NoError(t, err)
	_, err = c.DescribeTopic(ctx, "orders")
	require.NoError(t, err)
	for _, err := range c.Topics(ctx) {
		require.NoError(t, err)
	}
	require.NoError(t, c.DeleteTopic(ctx, "orders"))
	require.NoError(t, c.Close())
}

func sceneQueue(t *testing.T, addr string) {
	ctx, c := connect(t, addr)
	for _, v := range []string{"ack", "dead", "release", "again"} {
		produce(t, ctx, c, client.Message{Topic: "jobs", Value: []byte(v)})
	}
	q, err := c.Queue("jobs", "workers", client.RetryBackoff(time.Millisecond, time.Millisecond), client.RetryJitter(0), client.Prefetch(1), client.NoDeadLetters(), client.Holder("scene"))
	require.NoError(t, err)
	left := map[string]int{"ack": 1, "again": 2, "dead": 1, "release": 2}
	sum := 6
	for d, err := range q.Deliveries(ctx) {
		require.NoError(t, err)
		v := string(d.Value)
		left[v]--
		switch {
		case v == "dead":
			require.NoError(t, d.Dead(ctx, "no use"))
		case left[v] == 0:
			require.NoError(t, d.Ack(ctx))
		case v == "again":
			require.NoError(t, d.NackIn(ctx, time.Millisecond, "not now"))
		default:
			require.NoError(t, d.Release(ctx))
		}
		if sum--; sum == 0 {
			break
		}
	}
	_, err = c.DescribeSubscription(ctx, "jobs", "workers")
	require.NoError(t, err)
	require.NoError(t, c.DeleteSubscription(ctx, "jobs", "workers"))
	require.NoError(t, c.Close())
}

func sceneGroup(t *testing.T, addr string) {
	ctx, c := connect(t, addr)
	for _, v := range []string{"one", "two", "three"} {
		produce(t, ctx, c, client.Message{Topic: "events", Value: []byte(v)})
	}
	g, err := c.JoinGroup("audit", []string{"events"}, client.InitialPosition(protocol.Start), client.Instance("scene"))
	require.NoError(t, err)
	n := 0
	for b, err := range g.Batches(ctx) {
		require.NoError(t, err)
		for range b.Records() {
			n++
		}
		if n == 3 {
			break
		}
	}
	_, err = c.Committed(ctx, "audit", "events", 0)
	require.NoError(t, err)
	require.NoError(t, c.Close())
}

func sceneDelay(t *testing.T, addr string) {
	ctx, c := connect(t, addr)
	p, err := c.NewProducer()
	require.NoError(t, err)
	var tickets []uint64
	for _, v := range []string{"cancelled", "now", "moved"} {
		ack, err := p.Send(ctx, client.Message{Topic: "later", Value: []byte(v), Delay: 30 * time.Minute})
		require.NoError(t, err)
		tickets = append(tickets, ack.Ticket)
	}
	done, err := c.CancelScheduled(ctx, "later", 0, tickets[0])
	require.NoError(t, err)
	require.True(t, done)
	done, err = c.MoveScheduled(ctx, "later", 0, tickets[2], time.Now().Add(3*time.Hour))
	require.NoError(t, err)
	require.True(t, done)
	for _, err := range c.Scheduled(ctx, "later", 0, client.ScheduleFilter{}) {
		require.NoError(t, err)
	}
	_, err = p.Send(ctx, client.Message{Topic: "later", Value: []byte("at once")})
	require.NoError(t, err)
	for r, err := range c.Read(ctx, "later") {
		require.NoError(t, err)
		if string(r.Value) == "now" {
			break
		}
		done, err = c.FireScheduled(ctx, "later", 0, tickets[1]) // during a read
		require.NoError(t, err)
		require.True(t, done)
	}
	require.NoError(t, p.Close(ctx))
	require.NoError(t, c.Close())
}

// sceneErrors are lines of nc: each is refused, the last with the end of the connection.
func sceneErrors(t *testing.T, addr string) {
	got := run(t, addr, strings.Join([]string{
		"OPEN key=bad/name", "OPEN key=nobody flags=noCreate", "OPEN key=t partition=9", "TOPIC_DESCRIBE key=nobody",
		"SUBSCRIBE handle=77", "COMMIT key=t", "REQUEST opcode=0x7777", "VERIFY", "OPEN key=t partition=0 payload=hex:00",
		"TOPIC_CREATE key=t items[0].id=999 items[0].value=1", "PRODUCE topic=t value=x tail.check=0x10", "PRODUCE topic=t value=x lane=9",
		"QUEUE_SUBSCRIBE topic=t consumer=0", "SETTLE subscription=5", "raw hex:7f",
	}, "\n")+"\n", "nc", "--heads", "--timeout", "5s")
	require.Contains(t, got.stdout, "BAD_CHECKSUM")
	require.Contains(t, got.stdout, "GOAWAY")
}

// outcome is the exit code and output of a command.
type outcome struct {
	code           cli.ExitCode
	stdout, stderr string
}

var commands = []cli.Command{nc.Command, nc.Frame, nc.Decode, nc.Tap, nc.Replay, nc.Malform, nc.Export, nc.Ping, nc.Explain, nc.Wireshark}

// run runs a command line against the broker at addr.
func run(t testing.TB, addr, stdin string, args ...string) outcome {
	t.Helper()
	var stdout, stderr bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	code := cli.Run(ctx, commands, args, cli.World{Env: []string{"MILLRACE_ADDR=" + addr}, Stdin: strings.NewReader(stdin), Stdout: &stdout, Stderr: &stderr, Now: time.Now})
	return outcome{code, stdout.String(), stderr.String()}
}

// startAsRecorded starts a broker whose topics have the key hash that the recorded clients use.
func startAsRecorded(t *testing.T) *brokertest.Broker {
	return brokertest.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.Topic = append(o.Topic, protocol.Setting{ID: protocol.SettingKeyHash, Value: uint64(protocol.KeyHashXXH64)})
	}})
}

// write records a scene.
func write(t *testing.T, file string, scene func(*testing.T, string)) {
	t.Helper()
	b := startAsRecorded(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	out, err := os.Create(file)
	require.NoError(t, err)
	begin := time.Now()
	w, err := session.NewWriter(out, session.Head{Program: "millrace nc tap", Started: begin, Note: "written by the tests of cmd/millrace/nc"})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- nc.ServeProxy(ctx, l, nc.ProxyOptions{To: b.Addr(), Observe: func(e nc.ProxyEvent) error {
			e.Delta = e.At.Sub(begin)
			return w.Write(e.Chunk)
		}})
	}()
	scene(t, l.Addr().String())
	cancel()
	require.NoError(t, <-done)
	require.NoError(t, w.Flush())
	require.NoError(t, out.Close())
}

// A fresh broker must respond to each session in testdata/sessions as recorded, including offsets and counts.
func TestRecordedSessionsReplayIdentically(t *testing.T) {
	if *record {
		require.NoError(t, os.MkdirAll(sessionDir, 0o755))
		for name, scene := range scenes {
			write(t, filepath.Join(sessionDir, name+".mrs"), scene)
		}
	}
	for name := range scenes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startAsRecorded(t)
			in, err := os.Open(filepath.Join(sessionDir, name+".mrs"))
			require.NoError(t, err)
			defer func() { require.NoError(t, in.Close()) }()
			r, err := session.Replay(context.Background(), in, session.ReplayOptions{Dial: func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", b.Addr()) }, Patience: patience / 2, Places: true, Now: time.Now})
			require.NoError(t, err)
			for _, d := range r.Differences {
				t.Errorf("%+v\nif the change is meant: go test ./cmd/millrace/nc -run TestRecordedSessions -record", d)
			}
			require.Greater(t, r.Compared, 8)
		})
	}
}
