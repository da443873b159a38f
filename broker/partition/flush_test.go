package partition

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// watchedTopic refuses occurrences that a power cut could make its partition forget.
type watchedTopic struct {
	Topic
	log *storage.Log
}

func (t watchedTopic) AppendOccurrences(context.Context, uint32, []byte) error {
	if t.log.Durable().Index < t.log.Written().Index {
		return errors.New("the occurrences are not committed")
	}
	return nil
}

// The log is flushed only on request, and a flush takes virtual time. A step that requests no flush times out, and one
// that does not wait overtakes it.
func TestStepsReturnWithTheLogFlushed(t *testing.T) {
	for name, step := range map[string]func(context.Context, *Core) error{
		"close": func(_ context.Context, p *Core) error { return p.Close(code.ErrDeleted) },
		"exact trim": func(ctx context.Context, p *Core) error {
			_, err := p.retention.Trim(protocol.At(1), binding.Unlimited, retention.Hide)
			return err
		},
		"repeat transaction": func(ctx context.Context, p *Core) error {
			return p.partLog.AwaitCommit(ctx, p.partLog.Written().Index)
		},
		"cancel delayed": func(ctx context.Context, p *Core) error {
			return p.cancelDelayed(ctx, p.openQueue(ctx, named("q"), asItIs), math.MaxUint64, new(Purged))
		},
		"mark dead":  markFirstDead,
		"job status": statusOfCancelledJob(batchOf(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Hour)}).Run),
		"send occurrences": func(ctx context.Context, p *Core) error {
			p.topic = watchedTopic{p.topic, p.log}
			return p.cron.Send(ctx, 0, nil, p.partLog.Written().Index)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := openUnflushed(t)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				require.NoError(t, step(ctx, p))
				require.Equal(t, p.log.Written().Index, p.log.Durable().Index)
			})
		})
	}
}

// openUnflushed returns a partition of a written topic, with the queue q and one message that is not flushed.
func openUnflushed(t *testing.T) *Core {
	disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpSync {
			time.Sleep(time.Millisecond)
		}
		return nil
	})
	p := openPartitionWith(t, disk, time.Hour, protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}})
	t.Cleanup(func() { time.Sleep(time.Second) }) // a flush that is running ends before the partition closes
	spec := protocol.SubscriptionSpec{Name: "q", DeadLetter: "dead"}
	_, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1, Spec: spec})
	require.NoError(t, err)
	time.Sleep(time.Second)
	_, err = p.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, false)
	require.NoError(t, err)
	time.Sleep(time.Second)
	synctest.Wait()
	require.Less(t, p.log.Durable().Index, p.log.Written().Index)
	return p
}

// markFirstDead lets the first message of q die, and records that its dead letter is committed.
func markFirstDead(ctx context.Context, p *Core) error {
	st := p.lockState()
	q := st.findQueue(named("q"))
	config := queue.ConfigOf("t", &protocol.SubscriptionSpec{})
	config.DeadExpired = true
	q.machine.SetConfig(config)
	q.machine.Extend(1)
	q.machine.Retire(0, 1, st.now, &st.record)
	_, _, err := st.appendSettled(q)
	dying := q.machine.Dying(1, nil)
	st.unlock(q)
	return errors.Join(err, letterHost{p}.MarkDead(ctx, q.generation, dying))
}

// statusOfCancelledJob asks for the status while the cancellation is being flushed, as on a durable topic.
func statusOfCancelledJob(delayed protocol.Run) func(context.Context, *Core) error {
	return func(ctx context.Context, p *Core) error {
		durable := *p.topic.Settings()
		durable.MinDurability = protocol.LevelDurable
		p.partLog.Open(p.log, appender.Standalone(p.log), &durable) // the log itself still flushes only on request
		ticket, _, err := p.Schedule(delayed, false)
		if err == nil {
			_, err = p.cancelOnce(ctx, p.openQueue(ctx, named("q"), asItIs), 0, ticket, new(Purged))
		}
		if err == nil {
			_, err = statusOfOne(ctx, p, &jobwire.Lookup{Name: "q", Offset: protocol.NoStop, Ticket: ticket})
		}
		return err
	}
}
