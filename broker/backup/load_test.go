package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// ledger records the acknowledged messages.
type ledger struct {
	mu      sync.Mutex
	stream  [2]map[uint64]string // value by offset, of each partition
	keys    map[string]int       // newest number of each key
	jobs    int                  // sent
	waiting map[uint64]string    // scheduled, by ticket
}

// copy returns a snapshot of the ledger.
func (l *ledger) copy() *ledger {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &ledger{keys: map[string]int{}, jobs: l.jobs, waiting: map[uint64]string{}}
	for i := range l.stream {
		c.stream[i] = map[uint64]string{}
		maps.Copy(c.stream[i], l.stream[i])
	}
	maps.Copy(c.keys, l.keys)
	maps.Copy(c.waiting, l.waiting)
	return c
}

// load keeps a broker busy until ctx ends: messages that retention removes, keys that are compacted, messages that
// wait, and workers that make a result of each job.
type load struct {
	ledger
	cl   *client.Client
	pad  string
	wait sync.WaitGroup
	errs chan error
}

func startLoad(ctx context.Context, cl *client.Client) *load {
	l := &load{cl: cl, pad: strings.Repeat(".", 200), errs: make(chan error, 10)}
	l.stream = [2]map[uint64]string{{}, {}}
	l.keys, l.waiting = map[string]int{}, map[uint64]string{}
	for _, work := range []func(context.Context) error{l.produce, l.schedule, l.work} {
		l.wait.Go(func() {
			if err := work(ctx); err != nil && ctx.Err() == nil {
				l.errs <- err
			}
		})
	}
	return l
}

// produce sends to stream, keys and jobs, and notes what is acknowledged.
func (l *load) produce(ctx context.Context) error {
	p, err := l.cl.NewProducer()
	if err != nil {
		return err
	}
	for n := 0; ctx.Err() == nil; n++ {
		value := strconv.Itoa(n) + l.pad
		err := p.Async(client.Message{Topic: "stream", Partition: client.Partition(uint32(n % 2)), Value: []byte(value)}, func(a client.Ack, err error) {
			if err == nil {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.stream[a.Partition][a.Offset] = value
			}
		})
		key := "k" + strconv.Itoa(n%37)
		err = errors.Join(err, p.Async(client.Message{Topic: "keys", Key: []byte(key), Value: []byte(value)}, func(_ client.Ack, err error) {
			if err == nil {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.keys[key] = max(l.keys[key], n)
			}
		}))
		if n%20 == 0 {
			err = errors.Join(err, p.Async(client.Message{Topic: "jobs", Value: []byte(strconv.Itoa(n))}, func(_ client.Ack, err error) {
				if err == nil {
					l.mu.Lock()
					defer l.mu.Unlock()
					l.jobs++
				}
			}))
		}
		if n%200 == 0 {
			err = errors.Join(err, p.Flush(ctx))
		}
		if err != nil {
			return errors.Join(err, p.Close(context.WithoutCancel(ctx)))
		}
	}
	return p.Close(context.WithoutCancel(ctx))
}

// schedule sends delayed messages, some with long delays.
func (l *load) schedule(ctx context.Context) error {
	p, err := l.cl.NewProducer()
	if err != nil {
		return err
	}
	for n := 0; ctx.Err() == nil; n++ {
		delay := []time.Duration{time.Hour, 30 * time.Millisecond}[n%2]
		a, err := p.Send(ctx, client.Message{Topic: "later", Value: []byte(strconv.Itoa(n)), Delay: delay})
		if err != nil {
			break
		}
		l.mu.Lock()
		l.waiting[a.Ticket] = strconv.Itoa(n)
		l.mu.Unlock()
	}
	return p.Close(context.WithoutCancel(ctx))
}

// work publishes a durable result for each job and then acks the job.
func (l *load) work(ctx context.Context) error {
	q, err := l.cl.Queue("jobs", "workers")
	if err != nil {
		return err
	}
	p, err := l.cl.NewProducer()
	if err != nil {
		return err
	}
	err = q.Work(ctx, 4, func(ctx context.Context, d *client.Delivery) error {
		_, err := p.Send(ctx, client.Message{Topic: "results", Value: d.Value})
		return err
	})
	return errors.Join(err, p.Close(context.WithoutCancel(ctx)))
}

// stop ends the load.
func (l *load) stop(t *testing.T, cancel context.CancelFunc) {
	cancel()
	l.wait.Wait()
	select {
	case err := <-l.errs:
		require.NoError(t, err)
	default:
	}
}

// The broker continuously seals, removes and compacts segments and saves checkpoints. Each backup must hold everything
// acknowledged before it began, and be consistent: every settled job has its result.
func TestBackupUnderLoadIsConsistent(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.Upkeep, o.CompactRate = 5*time.Millisecond, -1 }})
	cl := open(t, b.Addr())
	segment := protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10}
	made(t, cl, "stream", segment, protocol.Setting{ID: protocol.SettingPartitions, Value: 2}, protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 512 << 10})
	made(t, cl, "keys", segment, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, protocol.Setting{ID: protocol.SettingMinDirty, Value: 1})
	made(t, cl, "jobs", segment)
	made(t, cl, "results", segment)
	made(t, cl, "later", segment)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	l := startLoad(ctx, cl)
	require.Eventually(t, func() bool {
		s, c := map[string]uint64{}, l.copy()
		for _, stat := range b.Broker.Stats() {
			s[stat.Name] = stat.Value
		}
		return s["segments_removed"] > 5 && s["segments_compacted"] > 2 && c.jobs > 50 && len(c.waiting) > 10
	}, patience, look)
	require.Eventually(t, func() bool { // the first backup must contain acked jobs
		info, err := cl.DescribeSubscription(t.Context(), "jobs", "workers")
		return err == nil && info.Counts.Acked > 10
	}, patience, look)
	var before []*ledger
	var dirs []string
	for n := range 3 {
		before = append(before, l.copy())
		file, dir := filepath.Join(t.TempDir(), fmt.Sprint(n)), filepath.Join(t.TempDir(), "r")
		must(t, "backup", b.Dir(), file)
		must(t, "restore", file, dir)
		dirs = append(dirs, dir)
	}
	l.stop(t, cancel)
	after := l.copy()
	for n, dir := range dirs {
		verified(t, dir)
		accounted(t, dir, before[n], after)
	}
}

// accounted compares a restored directory with the messages acknowledged before the backup and over the whole test.
func accounted(t *testing.T, dir string, before, after *ledger) {
	t.Helper()
	r := brokertest.Start(t, brokertest.Options{Dir: dir})
	defer r.Stop()
	cl, err := client.Open(t.Context(), r.Addr())
	require.NoError(t, err)
	defer func() { require.NoError(t, cl.Close()) }()

	for p := range before.stream {
		end := uint64(0)
		first := true
		for rec, err := range cl.Read(t.Context(), "stream", client.OfPartition(uint32(p)), client.Until(protocol.End)) {
			require.NoError(t, err)
			require.True(t, first || rec.Offset == end, "a stream has no gaps")
			first, end = false, rec.Offset+1
			if value, ok := after.stream[p][rec.Offset]; ok {
				require.Equal(t, value, string(rec.Value))
			}
		}
		for offset := range before.stream[p] {
			require.Less(t, offset, end, "acknowledged before the backup began")
		}
	}
	newest := map[string]int{}
	for rec, err := range cl.Read(t.Context(), "keys", client.Until(protocol.End)) {
		require.NoError(t, err)
		n, err := strconv.Atoi(strings.TrimRight(string(rec.Value), "."))
		require.NoError(t, err)
		newest[string(rec.Key)] = n
	}
	for key, n := range before.keys {
		require.GreaterOrEqual(t, newest[key], n, "the latest message of a key is never lost to one that is not in the copy")
	}
	jobsAccounted(t, cl, before)
	waitingAccounted(t, cl, before)
}

// jobsAccounted checks that the queue's acked jobs have results.
func jobsAccounted(t *testing.T, cl *client.Client, before *ledger) {
	t.Helper()
	info, err := cl.DescribeSubscription(t.Context(), "jobs", "workers")
	require.NoError(t, err)
	c := info.Counts
	require.True(t, c.Balanced() && c.Filtered() == 0, "%+v", c)
	require.GreaterOrEqual(t, int(c.Accepted), before.jobs)
	open := map[uint64]bool{}
	for item, err := range cl.Peek(t.Context(), "jobs", 0, "workers", protocol.StateAny, 0) {
		require.NoError(t, err)
		open[item.Offset] = true
	}
	results := values(t, cl, "results")
	slices.Sort(results)
	acked := uint64(0)
	for rec, err := range cl.Read(t.Context(), "jobs", client.Until(protocol.End)) {
		require.NoError(t, err)
		if !open[rec.Offset] {
			acked++
			_, there := slices.BinarySearch(results, string(rec.Value))
			require.True(t, there, "job %s is acked and has no result", rec.Value)
		}
	}
	require.Equal(t, c.Acked, acked)
	require.Positive(t, acked)
}

// waitingAccounted finds each scheduled message waiting or in the stream, once.
func waitingAccounted(t *testing.T, cl *client.Client, before *ledger) {
	t.Helper()
	there := map[string]int{}
	all := func() bool { // overdue messages fire at startup and become visible once durable
		clear(there)
		// Read the stream first, or a message that fires between the two reads would be counted twice.
		for _, value := range values(t, cl, "later") {
			there[value]++
		}
		for item, err := range cl.Scheduled(t.Context(), "later", 0, client.ScheduleFilter{}) {
			require.NoError(t, err)
			if value, ok := before.waiting[item.Index]; ok {
				there[value]++
			}
		}
		for _, value := range before.waiting {
			if there[value] == 0 {
				return false
			}
		}
		return true
	}
	require.Eventually(t, all, patience, look)
	for ticket, value := range before.waiting {
		require.Equal(t, 1, there[value], "ticket %d", ticket)
	}
}
