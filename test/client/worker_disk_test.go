package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// segmentFault fails one call to a segment file, or all calls of a kind to the first segment.
type segmentFault struct {
	kind         vfs.OpKind
	countdown    atomic.Int64 // the call that brings it to 0 fails
	firstSegment atomic.Bool
}

func (f *segmentFault) start(t *testing.T) *brokertest.Broker {
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.JournalBytes = -1
		o.FS = diskwatch.New(vfs.Fault(o.FS, func(op vfs.Op) error {
			if op.Kind != f.kind || !strings.HasSuffix(op.Name, ".wal") {
				return nil
			}
			if f.countdown.Add(-1) == 0 || f.firstSegment.Load() && strings.HasSuffix(op.Name, "-0.wal") {
				return syscall.EIO
			}
			return nil
		}))
	}})
}

func TestWorkerOutlastsAFailedWriteOfItsLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		fault := segmentFault{kind: vfs.OpWritev}
		c := fault.start(t).Client()
		q := controlledQueue(t, c, "t")
		_, err := q.Ensure(t.Context())
		require.NoError(t, err)
		sendWithKey(t, c, client.Message{Value: []byte("job")})
		fault.countdown.Store(1)
		require.Equal(t, []string{"job"}, valuesRun(t, q))
		require.Negative(t, fault.countdown.Load())
	})
}

func TestFailedReadSuspendsNoRuleOfAQueue(t *testing.T) {
	large := strings.Repeat(".", 100<<10) // so that each job takes a read of its own
	for name, test := range map[string]struct {
		options []client.QueueOption
		ttl     time.Duration
		want    []string
	}{
		"latest":       {options: []client.QueueOption{client.Latest()}, want: []string{"2"}},
		"time to live": {ttl: time.Millisecond},
	} {
		for failing := range int64(4) {
			t.Run(fmt.Sprint(name, ", read ", failing+1), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					fault := segmentFault{kind: vfs.OpRead}
					c := fault.start(t).Client()
					q := controlledQueue(t, c, "t", test.options...)
					_, err := q.Ensure(t.Context())
					require.NoError(t, err)
					for i := range 3 {
						sendWithKey(t, c, client.Message{Value: fmt.Append(nil, i, large), TTL: test.ttl})
					}
					testenv.Sleep(10 * time.Millisecond)
					fault.countdown.Store(failing + 1)
					var ran []string
					for _, value := range valuesRun(t, controlledQueue(t, c, "t", client.NoCreate())) {
						ran = append(ran, value[:1])
					}
					require.Equal(t, test.want, ran)
				})
			})
		}
	}
}

func TestFailedReadDoesNotSuspendAJobsOwnLimitOnAttempts(t *testing.T) {
	for name, nacks := range map[string]bool{"nack": true, "expired lease": false} {
		runSubtest(t, name, func(t *testing.T) {
			fault := segmentFault{kind: vfs.OpRead}
			c := fault.start(t).Client()
			options := []client.QueueOption{client.Visibility(time.Second)}
			if !nacks {
				options = append(options, client.AutoExtend(0))
			}
			q := controlledQueue(t, c, "t", options...)
			_, err := q.Ensure(t.Context())
			require.NoError(t, err)
			sendWithKey(t, c, client.Message{Value: []byte("job")}.WithMaxAttempts(1))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			runs := 0
			for d, err := range q.Deliveries(ctx) {
				if err != nil {
					break
				}
				runs++
				fault.firstSegment.Store(true)
				time.AfterFunc(3*time.Second, func() { fault.firstSegment.Store(false) })
				if nacks {
					require.NoError(t, d.Nack(t.Context(), "failed"))
				}
				testenv.Sleep(5 * time.Second)
			}
			require.Equal(t, 1, runs)
			info, err := c.DescribeSubscription(t.Context(), "t", "q")
			require.NoError(t, err)
			require.EqualValues(t, 1, info.Partitions[0].Counts.Dead)
		})
	}
}

func TestJobThatStaysUnreadableIsReportedAndCanBePurged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		fault := segmentFault{kind: vfs.OpRead}
		c := fault.start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicSegmentBytes(64<<10))
		require.NoError(t, err)
		sendWithKey(t, c, client.Message{Value: make([]byte, 60<<10)}, client.Message{Value: make([]byte, 60<<10)})
		q := controlledQueue(t, c, "t", client.Latest())
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		fault.firstSegment.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return nil }), protocol.StorageFailed)
		results, err := jobs.Act(t.Context(), c, protocol.OpMessagePurge, "t", "q", []protocol.Address{{Topic: "t"}})
		require.NoError(t, err)
		require.Equal(t, jobs.Done, results[0].Outcome)
	})
}
