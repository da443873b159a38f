package letters

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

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
	mover := NewMover()
	busy, quiet := &flood{batches: 100}, &flood{batches: 1}
	quietSender, leftWhenServed := NewSender(logOfThree(t), quiet), 0
	busy.afterEach = func() { mover.Request(quietSender) }
	quiet.afterEach = func() { leftWhenServed = busy.batches }
	mover.Request(NewSender(logOfThree(t), busy))

	require.False(t, mover.Move(t.Context()))
	require.GreaterOrEqual(t, leftWhenServed, 98)
	require.Zero(t, busy.batches)
}

func TestOnlyAFewLettersOfGroupsAreInMemoryAtOnce(t *testing.T) {
	for maxMessageBytes, want := range map[uint32]int{1 << 20: concurrentGroupLetters, 20 << 20: 1} {
		synctest.Test(t, func(t *testing.T) {
			mover, admitted := NewMover(), make(chan func(), 10)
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
