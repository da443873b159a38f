package lease_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// blockedResponse keeps its receive in progress until release is closed.
type blockedResponse struct {
	countedReceipts
	release chan struct{}
}

func (r *blockedResponse) Check() error {
	<-r.release
	return nil
}

// blockReceive starts a receive of one job, which lasts until end is called.
func (g *gateway) blockReceive(q lease.Queue) (end func()) {
	response, done := &blockedResponse{release: make(chan struct{})}, make(chan struct{})
	go func() {
		defer close(done)
		_, _, err := lease.Receive(g.t.Context(), g.receiver, g.session, &lease.Request{Queue: q, Max: 1}, response)
		assert.NoError(g.t, err)
	}()
	synctest.Wait()
	return func() {
		close(response.release)
		<-done
	}
}

// fillAndSample publishes n jobs to each of three partitions, and works one of each.
func (g *gateway) fillAndSample(n int) {
	for i := range 3 * n {
		g.publish(i % 3)
	}
	require.Equal(g.t, []int{1, 1, 1}, g.turns(3, 0))
}

// turns works n jobs with a pause before each, and returns how many in a row came from one partition.
func (g *gateway) turns(n int, pause time.Duration) (lengths []int) {
	var previous uint32
	for i := range n {
		time.Sleep(pause)
		got := g.work(time.Minute)
		require.Len(g.t, got, 1)
		if i == 0 || got[0].Partition != previous {
			lengths = append(lengths, 0)
		}
		lengths[len(lengths)-1]++
		previous = got[0].Partition
	}
	return lengths
}

func TestConcurrentReceivesShareTheTurnOfAPartition(t *testing.T) {
	runGateway(t, 3, func(t *testing.T, g *gateway) {
		g.fillAndSample(300)
		require.Equal(t, slices.Repeat([]int{1}, 9), g.turns(9, 0), "a single worker")

		time.Sleep(time.Second)
		defer g.blockReceive(jobs)()
		require.Equal(t, []int{63, 64, 64}, g.turns(191, 0), "the blocked receive has begun the first turn")
		require.Equal(t, []int{5, 5, 5}, g.turns(15, 10*time.Millisecond), "a turn lasts 50 ms")
	})
}

func TestPartitionsWithFewJobsShareNoTurn(t *testing.T) {
	runGateway(t, 3, func(t *testing.T, g *gateway) {
		g.fillAndSample(64)
		defer g.blockReceive(jobs)()
		require.Equal(t, slices.Repeat([]int{1}, 9), g.turns(9, 0))
	})
}

func TestASharedTurnEndsWithTheBacklog(t *testing.T) {
	runGateway(t, 3, func(t *testing.T, g *gateway) {
		g.encoding = time.Nanosecond // otherwise a receive may unsubscribe before the status that follows its job
		g.fillAndSample(70)
		time.Sleep(time.Second)
		defer g.blockReceive(jobs)()
		require.Equal(t, []int{5, 6, 6, 1, 1, 1}, g.turns(20, 0), "until 63 jobs are left")
	})
}

// messageList is a response that keeps the messages without their records.
type messageList struct {
	countedReceipts
	messages []lease.Message
}

func (r *messageList) Encode(m lease.Message) lease.Receipt {
	r.messages = append(r.messages, m)
	return m.Receipt
}

// A last attempt that does not fit a response returns the turn to its partition.
func TestLastAttemptsDoNotKeepASharedTurnInOnePartition(t *testing.T) {
	const partitions, total = 3, 1800
	runGateway(t, partitions, func(t *testing.T, g *gateway) {
		name := lease.Queue{Topic: jobs.Topic, Name: "retrying"}
		q, err := g.broker.Client().Queue(name.Topic, name.Name, client.MaxAttempts(2))
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		for i := range partitions * total {
			for _, lane := range []client.Lane{client.Normal, client.Low} {
				m := client.Message{Topic: name.Topic, Partition: client.Partition(uint32(i % partitions)), Lane: lane}
				require.NoError(t, g.producer.Async(m, nil))
			}
		}
		require.NoError(t, g.producer.Flush(t.Context()))
		defer g.blockReceive(name)()

		var served [partitions]int
		for n := 0; n < total; {
			var out messageList
			_, _, err := lease.Receive(t.Context(), g.receiver, g.session, &lease.Request{Queue: name, Max: 10, Wait: time.Second}, &out)
			require.NoError(t, err)
			require.NotEmpty(t, out.messages)
			for _, m := range out.messages {
				n++
				served[m.Receipt.Partition]++
				how := protocol.SettleItem{Verb: protocol.SettleAck}
				if m.Attempt == 1 && m.Receipt.Offset%7 == 0 {
					how.Verb = protocol.SettleNack
				}
				require.Equal(t, []error{nil}, lease.Settle(t.Context(), g.session, name, []lease.Receipt{m.Receipt}, how))
			}
			time.Sleep(time.Millisecond)
		}
		for _, n := range served {
			require.InEpsilon(t, total/partitions, n, 0.25, "%v", served)
		}
	})
}
