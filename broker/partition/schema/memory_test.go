package schema

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

func anySchema() *Schema { return New(schemawire.History{{Document: "true"}}) }

func TestValidationMemoryIsBoundedAndLeavesRoomForOtherTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared Memory
		pool := buffer.New(800, 400) // 400 for reading
		shared.SetBudget(pool)
		m, slow, other, third := shared.counted.Load(), anySchema(), anySchema(), anySchema()
		expect := func(used int64, why string) {
			synctest.Wait()
			require.Equal(t, used, pool.Used(), why)
		}
		m.take(slow, 60)
		go m.take(slow, 70)
		expect(60, "one topic gets only the first half")
		go m.take(slow, 10)
		expect(60, "a small value does not overtake")
		go m.take(other, 5000)
		expect(160, "another topic does not wait, and no value is too large")
		go m.take(third, 50)
		expect(160, "all topics together are bounded")
		m.give(other, 100)
		expect(110, "the third topic has room")
		m.give(third, 50)
		m.give(slow, 60)
		expect(80, "the first topic goes on")
	})
}

func TestOnlyCostlyRunsWaitForASlotOfTheirTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, done := anySchema(), make(chan int, 2)
		for range cap(s.slots) {
			s.slots <- struct{}{}
		}
		for _, size := range []int{schemawire.CheapBytes, 1} {
			frame, err := protocol.AppendOpaque(nil, nil, make([]byte, size), 1)
			require.NoError(t, err)
			go func() {
				s.check(new(Memory), frame)
				done <- size
			}()
			synctest.Wait()
		}
		require.Equal(t, 1, <-done)
		<-s.slots
		require.Equal(t, schemawire.CheapBytes, <-done)
	})
}
