package integration

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// branching runs a flow in which every branch stops at a job that waits, is delayed or is dead. The topic "far" has two
// queues. The beginning of a job's name gives it a behavior:
//
//	slow    snoozes until resume is called
//	bug     dies until then
//	later   is delayed for a minute
//	far     is stored in "far"
//	key     has its name as its key
type branching struct {
	*chunkSite
	script repairScript
	queue  *client.Queue
	job    client.Job

	mu      sync.Mutex
	resumed bool
	ran     []string // since resume
}

func startBranching(s *chunkSite, script repairScript) *branching {
	b := &branching{chunkSite: s, script: script}
	_, err := s.cl.EnsureTopic(s.Context(), "far", client.TopicPartitions(3))
	require.NoError(s, err)
	for _, name := range [][2]string{{"far", "audit"}, {"far", "q"}, {"t", "q"}} {
		b.queue, err = s.Client().Queue(name[0], name[1])
		require.NoError(s, err)
		_, err = b.queue.Ensure(s.Context())
		require.NoError(s, err)
		startWorkers(s.T, b.queue, 4, b.handle)
	}
	b.job = s.send(client.Message{Partition: client.Partition(0), Value: []byte("start")}).Job()
	testenv.Sleep(3 * time.Second)
	return b
}

func (b *branching) handle(ctx context.Context, d *client.Delivery) error {
	name := string(d.Value)
	b.mu.Lock()
	resumed := b.resumed
	if resumed {
		b.ran = append(b.ran, name)
	}
	b.mu.Unlock()
	switch {
	case !resumed && strings.Contains(name, "slow"):
		return client.Snooze(30*time.Second, nil)
	case !resumed && strings.Contains(name, "bug"):
		return d.Dead(ctx, name)
	}
	next, callback, isBatch := strings.Cut(b.script[name], " > ")
	var steps []client.Message
	for name := range strings.FieldsSeq(next) {
		steps = append(steps, branchStep(name))
	}
	switch {
	case isBatch:
		return d.Batch(ctx, steps, branchStep(callback))
	case next == "":
		return nil
	}
	return d.Then(ctx, steps...)
}

func branchStep(name string) client.Message {
	m := client.Message{Value: []byte(name)}
	m.SetHeader(client.HeaderJobType, m.Value)
	if strings.Contains(name, "later") {
		m.Delay = time.Minute
	}
	if strings.Contains(name, "far") {
		m.Topic = "far"
	}
	if strings.Contains(name, "key") {
		m.Key = m.Value
	}
	return m
}

// resume lets all jobs succeed, redrives the letters, and returns what has run since.
func (b *branching) resume() []string {
	b.mu.Lock()
	b.resumed = true
	b.mu.Unlock()
	for _, topic := range []string{"t.dlq", "far.dlq"} {
		if _, err := b.cl.Redrive(b.Context(), topic, client.RedriveOptions{}); err != nil {
			require.ErrorIs(b, err, protocol.UnknownTopic)
		}
	}
	testenv.Sleep(2 * time.Minute)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ran
}

func (b *branching) cancel(job client.Job) {
	b.Helper()
	status, err := b.queue.Cancel(b.Context(), job)
	require.NoError(b, err)
	require.Equal(b, protocol.StateCancelled, status.State)
}

var manyBranches = repairScript{
	"start":     "slow1 later1 bug1 far-slow far-later far-bug far-chain batch closed next",
	"next":      "onward",
	"onward":    "slow2 far-slow-end",
	"batch":     "slow3 part > callback",
	"part":      "far-slow-of-part slow4 done",
	"closed":    "bug2 > finished",
	"far-chain": "key1-slow key2-slow key3-slow key4-later key5-slow",
}

func TestCancellingAFlowCancelsAllItsSuccessors(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		b := startBranching(s, manyBranches)
		interrupt()
		b.cancel(b.job)
		b.cancel(b.job)
		interrupt()
		require.Empty(s, b.resume())
	})
}

func TestTheSuccessorsOfAFlowRunUnlessItIsCancelled(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		require.Subset(s, startBranching(s, manyBranches).resume(), []string{"slow1", "later1", "bug1", "far-slow", "far-later", "far-bug", "slow2",
			"far-slow-end", "slow3", "far-slow-of-part", "slow4", "callback", "bug2", "key1-slow", "key4-later", "key5-slow"})
	})
}

func TestCancellingFindsSuccessorsOnLaterPages(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		b := startBranching(s, repairScript{
			"start": strings.Repeat("later ", 120) + "batch",
			"batch": strings.Repeat("done ", 120) + "part slow > callback",
			"part":  "far-slow done",
		})
		f, err := b.queue.Flow(s.Context(), b.job, 10, 0)
		require.NoError(s, err)
		require.Len(s, f.Steps[0].Also.Jobs, 100)
		require.Equal(s, 120, f.Steps[0].Also.Total)
		b.cancel(b.job)
		require.Empty(s, b.resume())
	})
}

func TestAFlowListsItsAdditionalSuccessors(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		b := startBranching(s, repairScript{"start": "done later bug far-slow slow"})
		b.cancel(b.job)
		f, err := b.queue.Flow(s.Context(), b.job, 10, 0)
		require.NoError(s, err)
		var listed []string
		for _, also := range f.Steps[0].Also.Jobs {
			listed = append(listed, fmt.Sprint(also.Topic, " ", also.Queue, " ", also.Type, " ", also.State))
		}
		require.Equal(s, []string{"t q done acked", "t q  cancelled", "t q bug cancelled", "far audit far-slow cancelled", "far q far-slow cancelled"}, listed)
		require.Equal(s, 4, f.Steps[0].Also.Total)
		require.Equal(s, "slow", f.Steps[1].Type)
	})
}

func TestARedriveSkipsACancelledJobAndNotAnEqualOne(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		b := startBranching(s, nil)
		equal := client.Message{Partition: client.Partition(0), Value: []byte("bug")}
		other, cancelled := s.send(equal).Job(), s.send(equal).Job()
		testenv.Sleep(time.Second)
		b.cancel(cancelled)
		interrupt()
		require.Equal(s, []string{"bug"}, b.resume())
		b.cancel(cancelled)
		status, err := b.queue.Status(s.Context(), other.Follow())
		require.NoError(s, err)
		require.Equal(s, protocol.StateAcked, status.State)
	})
}

func TestTheRepeatOfADeadJobIsToldOfItsCancellation(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		b := startBranching(s, nil)
		message := func(id string) client.Message {
			return client.Message{Topic: "t", Partition: client.Partition(0), ID: id, Value: []byte("bug")}
		}
		send := func(id string) client.Ack { return s.send(message(id)) }
		diedTwice := send("died twice").Job()
		testenv.Sleep(time.Second)
		_, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(s, err)
		diedOnce := send("died once").Job()
		send("not cancelled")
		testenv.Sleep(time.Second)

		b.cancel(diedOnce)
		b.cancel(diedTwice)
		interrupt()
		p, err := s.cl.NewProducer()
		require.NoError(s, err)
		for _, id := range []string{"died once", "died twice", "not cancelled"} {
			repeat, err := p.Send(s.Context(), message(id))
			require.Equal(s, id != "not cancelled", testenv.RefusedAsCancelled(s, repeat, err), id)
		}
	})
}

// If a crash loses the cancellation of a dead part, the part can be redriven.
func TestTheBranchesOfABatchOmitADeadPartOnlyWhenItsCancellationIsCommitted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var stalled atomic.Bool
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && stalled.Swap(false) {
					time.Sleep(5 * time.Second)
				}
				return nil
			})
		}})
		q := jobQueue(t, b.Client(), 1)
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			switch string(d.Value) {
			case "part":
				return d.Dead(ctx, "bug")
			case "callback":
				return nil
			}
			return d.Batch(ctx, []client.Message{branchStep("part")}, branchStep("callback"))
		})
		testenv.Sleep(3 * time.Second)
		topic, err := b.Broker.Topic("jobs")
		require.NoError(t, err)
		list := func() ([]jobwire.Link, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			page, err := topic.Partitions()[0].Jobs().ListBranches(ctx, &jobwire.Branches{Queue: jobwire.Queue{Name: "q"}})
			return page.Links, err
		}
		links, err := list()
		require.NoError(t, err)
		require.Len(t, links, 2, "the part and the callback")
		part, callback := links[0], links[1]

		stalled.Store(true)
		cancelled := make(chan error, 1)
		go func() {
			_, err := q.Cancel(t.Context(), client.JobAt(0, part.Offset))
			cancelled <- err
		}()
		testenv.Sleep(time.Second)
		_, err = list()
		require.ErrorIs(t, err, context.DeadlineExceeded)

		require.NoError(t, <-cancelled)
		links, err = list()
		require.NoError(t, err)
		require.Equal(t, []jobwire.Link{callback}, links)
	})
}
