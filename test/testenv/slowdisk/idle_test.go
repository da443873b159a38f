package slowdisk

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// idleLayouts have enough partitions on each node that opening them one by one takes 20 flush times.
var idleLayouts = []layout{{1, 2, 30, 2 * time.Millisecond}, {3, 2, 30, 2 * time.Millisecond}}

// whenIdle returns the flush times that f takes once the logs are idle.
func (s *site) whenIdle(f func()) (flushes float64) {
	testenv.Sleep(12 * time.Second)
	s.slowly(func() {
		start := time.Now()
		f()
		flushes = s.flushesSince(start)
	})
	return flushes
}

func TestCommitOverIdlePartitions(t *testing.T) {
	for _, l := range idleLayouts {
		l.run(t, "", func(s *site) {
			s.batch(s.producer(), 1)
			c, positions := s.client(), map[uint32]uint64{}
			for i := range uint32(s.partitions) {
				positions[i] = 1
			}
			s.requireAtMost(10, s.whenIdle(func() { require.NoError(s.t, c.CommitGroup(s.t.Context(), "g", "t", positions)) }))
		})
	}
}

func TestCoordinatorCommitOverIdlePartitions(t *testing.T) {
	for _, l := range idleLayouts {
		l.run(t, "", func(s *site) {
			s.batch(s.producer(), 1)
			c, commit := s.client(), kafkawire.GroupCall{Verb: kafkawire.Commit}
			for i := range uint32(s.partitions) {
				commit.Offsets = append(commit.Offsets, kafkawire.Offset{Topic: "t", Partition: i, Offset: 1})
			}
			request, err := json.Marshal(commit)
			require.NoError(s.t, err)
			var response txn.Part
			s.requireAtMost(10, s.whenIdle(func() {
				require.NoError(s.t, raw.Of(c).Ask(s.t.Context(), protocol.OpGroupCall, "g", &txn.Part{Total: uint32(len(request)), Data: request}, &response))
			}))
			var reply kafkawire.GroupReply
			require.NoError(s.t, json.Unmarshal(response.Data, &reply))
			require.Equal(s.t, make([]kafkawire.Offset, s.partitions), reply.Offsets)
		})
	}
}

func TestLeasesAndSettlesOverIdlePartitions(t *testing.T) {
	for _, l := range idleLayouts {
		l.run(t, "", func(s *site) {
			q, err := s.client().Queue("t", "q", client.Visibility(time.Hour))
			require.NoError(s.t, err)
			brief, cancel := context.WithTimeout(s.t.Context(), time.Second)
			defer cancel()
			_ = q.Work(brief, 1, func(context.Context, *client.Delivery) error { return nil }) // it creates the queue
			s.batch(s.producer(), 1)

			var worker, leased, settled sync.WaitGroup
			s.t.Cleanup(worker.Wait)
			leased.Add(s.partitions)
			settled.Add(s.partitions)
			finish := make(chan struct{})
			handle := func(ctx context.Context, d *client.Delivery) error {
				defer settled.Done()
				leased.Done()
				<-finish
				assert.NoError(s.t, d.Ack(ctx))
				return nil
			}
			leases := s.whenIdle(func() {
				worker.Go(func() { _ = q.Work(s.t.Context(), s.partitions, handle) }) // it ends with the context
				leased.Wait()
			})
			testenv.Sleep(35 * time.Second) // a log that was opened again stays open longer
			settles := s.whenIdle(func() {
				close(finish)
				settled.Wait()
			})
			s.t.Logf("leases %.2f, settles %.2f", leases, settles)
			s.requireAtMost(10, max(leases, settles))
		})
	}
}

func TestBatchInTwoRequestsOverRollingPartitions(t *testing.T) {
	const segment, size = 64 << 10, 8 << 10
	layout{3, 2, 18, 2 * time.Millisecond}.run(t, "", func(s *site) {
		p := s.producers(1)[0]
		s.batch(p, segment-size)
		s.batch(p, size/4) // durable only in the journal, so sealing must flush the segment
		require.Zero(s.t, s.stat("segments_rolled"))
		s.slowly(func() {
			start := time.Now()
			for i := range uint32(s.partitions) {
				if i == 6 {
					synctest.Wait() // the first request leaves
				}
				require.NoError(s.t, p.Async(client.Message{Topic: "t", Partition: client.Partition(i), Value: make([]byte, size)}, nil))
			}
			require.NoError(s.t, p.Flush(s.t.Context()))
			s.requireAtMost(10, s.flushesSince(start))
		})
		require.EqualValues(s.t, s.nodes*s.partitions, s.stat("segments_rolled"))
	}, client.TopicSegmentBytes(segment))
}

func TestForwardedBatchOverRollingPartitions(t *testing.T) {
	if testing.Short() {
		t.Skip("rolls 360 replicas")
	}
	const segment, size = 64 << 10, 8 << 10
	layout{3, 2, 120, 2 * time.Millisecond}.run(t, "", func(s *site) {
		p, err := s.client(client.Routing(false)).NewProducer(client.Linger(time.Second))
		require.NoError(s.t, err)
		s.batch(p, size)
		s.batch(p, segment-2*size)
		s.batch(p, size/2) // durable only in the journal, so sealing must flush the segment
		require.Zero(s.t, s.stat("segments_rolled"))
		s.slowly(func() { s.requireAtMost(10, s.batch(p, size)) })
		require.EqualValues(s.t, s.nodes*s.partitions, s.stat("segments_rolled"))
	}, client.TopicSegmentBytes(segment))
}
