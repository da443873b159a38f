package letters

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

func steadyTime() int64 { return time.Now().UnixNano() }

// movedLog is logOfThree with what a Mover needs to report on it.
func movedLog(t *testing.T) *partlog.Log {
	log := logOfThree(t)
	log.Topic = topicT{}
	log.Node.Maintenance = health.NewMaintenance(log.Node.Clock.Steady)
	return log
}

// flood is a queue that gets a new dying message whenever one has its letter, until it has had batches of them.
type flood struct {
	route
	batches   int
	afterEach func()
}

func (f *flood) Dying(uint32, int) (Batch, error) {
	if f.batches == 0 {
		return Batch{}, nil
	}
	return Batch{Dying: []queue.Dying{{}}, Target: protocol.NoDeadLetter}, nil
}

func (f *flood) MarkDead(context.Context, uint32, []queue.Dying) error {
	f.batches--
	f.afterEach()
	return nil
}

func TestALetterDoesNotWaitForABusyQueueToRunOut(t *testing.T) {
	mover := NewMover(steadyTime)
	busy, quiet := &flood{batches: 100}, &flood{batches: 1}
	quietSender, leftWhenServed := NewSender(movedLog(t), quiet), 0
	busy.afterEach = func() { mover.Request(quietSender) }
	quiet.afterEach = func() { leftWhenServed = busy.batches }
	mover.Request(NewSender(movedLog(t), busy))

	require.False(t, mover.Move(t.Context()))
	require.GreaterOrEqual(t, leftWhenServed, 98)
	require.Zero(t, busy.batches)
}

func TestOnlyAFewLettersOfGroupsAreInMemoryAtOnce(t *testing.T) {
	for maxMessageBytes, want := range map[uint32]int{1 << 20: concurrentGroupLetters, 20 << 20: 1} {
		synctest.Test(t, func(t *testing.T) {
			mover, admitted := NewMover(steadyTime), make(chan func(), 10)
			for range cap(admitted) {
				go func() {
					if release, err := mover.admitGroupLetter(t.Context(), maxMessageBytes); err == nil {
						admitted <- release
					}
				}()
			}
			synctest.Wait()
			require.Len(t, admitted, want)
			(<-admitted)()
			synctest.Wait()
			require.Len(t, admitted, want)
		})
	}
}

// failing is a queue whose dead-letter topic does not answer.
type failing struct {
	route
	attempts int
}

func (f *failing) Target(context.Context, string) (Topic, error) {
	f.attempts++
	time.Sleep(time.Second)
	return nil, errInterrupted
}

func TestAFailingQueueDoesNotSlowEveryRoundOfTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mover, log := NewMover(steadyTime), movedLog(t)
		stuck, busy := &failing{route: route{dying: []queue.Dying{{}}}}, &flood{batches: 100, afterEach: func() {}}
		mover.Request(NewSender(log, stuck))
		mover.Request(NewSender(movedLog(t), busy))

		require.True(t, mover.Move(t.Context()))
		require.Zero(t, busy.batches)
		require.Equal(t, 1, stuck.attempts)
		require.True(t, mover.Move(t.Context()))
		require.Equal(t, 2, stuck.attempts)
	})
}
