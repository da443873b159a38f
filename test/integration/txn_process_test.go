package integration

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// launch runs the binary on a data directory, and returns the client addresses.
func launch(t testing.TB, binary, dir string, env []string, args ...string) (*system.Process, string) {
	t.Helper()
	cmd := exec.Command(binary, append(args, "--data-dir", dir, "--listen", "127.0.0.1:0", "--http", "off", "--api", "off")...)
	cmd.Env = env
	s := system.StartServer(t, cmd).Ready(t)
	return s.Process, s.Clients()
}

func connect(t testing.TB, addr string) *client.Client {
	t.Helper()
	c, err := client.Open(t.Context(), addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() }) // the broker may be gone
	return c
}

// TestKilledBrokerCompletesItsTransactions ends the real process at each step of a transaction, and with kill -9
// wherever it happens to be.
func TestKilledBrokerCompletesItsTransactions(t *testing.T) {
	const n = 20
	steps := []string{"kill -9", "txn-received", "txn-appended", "txn-decided", "txn-relayed"}
	if !soak.Enabled() {
		steps = steps[:2]
	}
	for _, step := range steps {
		t.Run(step, func(t *testing.T) {
			binary, dir := system.Binary(t, "faults"), t.TempDir()
			process, addr := launch(t, binary, dir, []string{"MILLRACE_FAULT=" + step + ":11"}, "server")
			c := connect(t, addr)
			prepare(t, c, n)
			var l ledger
			stop := l.start(t, c, n)
			if step == "kill -9" {
				require.Eventually(t, func() bool { return len(l.copy()) >= 5 }, system.Patience, time.Millisecond)
				process.Kill()
			} else {
				require.Equal(t, 86, process.Wait(t), "boundary.FaultExit")
			}
			_ = c.Close() // ends the retries
			stop()

			_, addr = launch(t, binary, dir, nil, "server")
			c = connect(t, addr)
			require.Eventually(t, func() bool {
				stats, err := c.Stats(t.Context())
				if err != nil || stats.Get("transactions_pending") > 0 {
					return false
				}
				values := strings.Join(read(t, c, "b"), " ")
				return strings.Count(values, "/4") >= strings.Count(values, "/3") // the delayed results are due
			}, system.Patience, system.Poll)
			verify(t, c, n, l.copy())
		})
	}
}

// BenchmarkPipeline consumes 100-byte messages, and publishes each to a durable topic by key, in transactions of 100.
// One operation is one message. "separate" publishes, flushes and commits without a transaction.
// With -benchtime 60000x, the target is 50,000 messages a second.
func BenchmarkPipeline(b *testing.B) {
	for _, nodes := range []int{1, 3} {
		for _, partitions := range []int{1, 4, 12} {
			for _, mode := range []string{"group", "queue", "separate"} {
				b.Run(fmt.Sprintf("nodes=%d/partitions=%d/%s", nodes, partitions, mode), func(b *testing.B) {
					if b.N > 1 {
						pipeline(b, nodes, partitions, mode)
					}
				})
			}
		}
	}
}

func pipeline(b *testing.B, nodes, partitions int, mode string) {
	const batch = 100
	args := []string{"server"}
	if nodes > 1 {
		args = []string{"dev", "--nodes", fmt.Sprint(nodes)}
	}
	process, addr := launch(b, system.Binary(b), b.TempDir(), nil, args...)
	defer func() {
		process.Signal(b, syscall.SIGTERM) // it has children
		process.Wait(b)
	}()
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	c := connect(b, addr)
	defer c.Close()
	for _, topic := range []string{"in", "out"} {
		_, err := c.EnsureTopic(ctx, topic, client.TopicPartitions(partitions))
		require.NoError(b, err)
	}
	p, err := c.NewProducer()
	require.NoError(b, err)
	total := b.N / (batch * partitions) * batch * partitions
	for i := range total {
		require.NoError(b, p.Async(client.Message{Topic: "in", Partition: client.Partition(uint32(i % partitions)), Key: fmt.Append(nil, i), Value: make([]byte, 100)}, nil))
	}
	require.NoError(b, p.Flush(ctx))

	var done atomic.Int64
	finished := make(chan struct{})
	note := func(n int, err error) bool {
		if err == nil && done.Add(int64(n)) == int64(total) {
			close(finished)
		}
		return err == nil
	}
	result := func(r *client.Record) client.Message {
		r = r.Clone()
		return client.Message{Topic: "out", Key: r.Key, Value: r.Value}
	}
	var workers sync.WaitGroup
	b.ResetTimer()
	for partition := range uint32(partitions) { // one worker for each
		p, err := c.NewProducer()
		require.NoError(b, err)
		var out []client.Message
		if mode == "queue" {
			q, err := c.Queue("in", "q", client.QueuePartition(partition), client.Prefetch(2*batch))
			require.NoError(b, err)
			workers.Go(func() {
				var in []*client.Delivery
				for d, err := range q.Deliveries(ctx) {
					if err != nil {
						return
					}
					if in, out = append(in, d), append(out, result(&d.Record)); len(in) == batch {
						assert.True(b, note(batch, client.AckAllAndSendAtomic(ctx, p, in, out...)))
						in, out = in[:0], out[:0]
					}
				}
			})
			continue
		}
		g, err := c.JoinGroup("g", []string{"in"}, client.InitialPosition(protocol.Start), client.ManualCommit())
		require.NoError(b, err)
		workers.Go(func() {
			for in, err := range g.Batches(ctx) {
				if err != nil {
					return
				}
				settle := func(offset uint64) bool {
					n := len(out)
					if mode == "group" {
						err = in.CommitAtAndSend(ctx, p, offset, out...)
					} else {
						err = publishAndCommit(ctx, p, in, offset, out)
					}
					out = out[:0]
					return note(n, err)
				}
				for r := range in.Records() {
					if out = append(out, result(r)); len(out) == batch && !settle(r.Offset+1) {
						break
					}
				}
				if len(out) > 0 {
					settle(in.End())
				}
			}
		})
	}
	select {
	case <-finished:
	case <-time.After(system.Patience):
		b.Errorf("%d of %d messages", done.Load(), total)
	}
	b.StopTimer()
	b.ReportMetric(float64(total)/b.Elapsed().Seconds(), "msg/s")
	cancel()
	workers.Wait()
	info, err := c.DescribeTopic(b.Context(), "out")
	require.NoError(b, err)
	for _, part := range info.Partitions {
		total -= int(part.End)
	}
	if mode != "separate" { // which repeats messages when a partition moves
		require.Zero(b, total)
	}
}

func publishAndCommit(ctx context.Context, p *client.Producer, in *client.GroupBatch, offset uint64, out []client.Message) error {
	for _, m := range out {
		if err := p.Async(m, nil); err != nil {
			return err
		}
	}
	if err := p.Flush(ctx); err != nil {
		return err
	}
	return in.CommitAt(ctx, offset)
}
