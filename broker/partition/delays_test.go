package partition

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// scheduleHours delays a message for each number of hours, with that number as its key. It returns their tickets.
func scheduleHours(t *testing.T, p *Core, hours ...int) (tickets []uint64) {
	for _, n := range hours {
		batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Duration(n) * time.Hour)}}
		require.NoError(t, batch.Add(fmt.Append(nil, n), []byte("value"), nil))
		run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		ticket, _, err := p.Schedule(run, true)
		require.NoError(t, err)
		tickets = append(tickets, ticket)
	}
	return tickets
}

func TestDelayedMessagesArePeekedInPagesByTheirDueTime(t *testing.T) {
	p := openPartition(t)
	scheduleHours(t, p, 5, 1, 4, 2, 2)
	var pages [][]string
	for m, more := (jobwire.DelayedPeek{Limit: 2}), true; more; {
		page, err := p.delays.Peek(t.Context(), &m, true)
		require.NoError(t, err)
		var keys []string
		for _, d := range page.Items {
			require.Equal(t, "value", d.Value)
			require.EqualValues(t, 1, d.Records)
			keys, m.Due, m.Index = append(keys, d.Key), d.Due, d.Index
		}
		pages, more = append(pages, keys), page.More
	}
	require.Equal(t, [][]string{{"1", "2"}, {"2", "4"}, {"5"}}, pages)

	page, err := p.delays.Peek(t.Context(), &jobwire.DelayedPeek{}, false)
	require.NoError(t, err)
	require.Empty(t, page.Items[0].Key+page.Items[0].Value, "the caller may not read the content")
}

func TestDelayedMessagesAreListedByTheirTickets(t *testing.T) {
	p := openPartition(t)
	tickets := scheduleHours(t, p, 5, 1, 4)
	reply, err := p.delays.List(&protocol.ScheduleList{Limit: 2})
	require.NoError(t, err)
	require.True(t, reply.More)
	require.Len(t, reply.Items, 2)
	second := reply.Items[1]
	require.Equal(t, protocol.ScheduleItem{Index: tickets[1], Due: uint64(time.Hour), Size: second.Size, Records: 1, Lane: protocol.LaneNormal, HasKey: true, Key: "1"}, second)

	_, err = p.delays.List(&protocol.ScheduleList{Flags: 1 << 15})
	require.ErrorIs(t, err, protocol.Unsupported)
}

func TestADelayedMessageCanBeReadAfterItWasCancelled(t *testing.T) {
	p := openPartition(t)
	ticket := scheduleHours(t, p, 1)[0]
	read := func() jobwire.Delayed {
		page, err := p.delays.Read(t.Context(), &jobwire.DelayedRead{Index: ticket})
		require.NoError(t, err)
		require.False(t, page.More)
		return page.Items[0]
	}
	waiting := read()
	require.EqualValues(t, time.Hour, waiting.Due)
	require.EqualValues(t, len(waiting.Value), waiting.Size)
	require.Contains(t, waiting.Value, "value")

	cancelled, err := p.delays.Cancel(t.Context(), ticket)
	require.NoError(t, err)
	require.True(t, cancelled)
	waiting.Due = 0
	require.Equal(t, waiting, read())

	for _, index := range []uint64{0, ticket + 1, ticket + 100} {
		_, err := p.delays.Read(t.Context(), &jobwire.DelayedRead{Index: index})
		require.ErrorIs(t, err, protocol.UnknownJob, index)
	}
}

func TestADamagedDelayedMessageIsLostAloneAndNotCountedAsFired(t *testing.T) {
	disk := vfs.NewMem()
	p := openPartitionOn(t, disk)
	tickets := scheduleHours(t, p, 1, 2, 3)
	damageFrame(t, p, disk, tickets[1])

	for more := true; more; {
		var err error
		more, err = p.delays.Fire(int64(4*time.Hour), new(delaystate.Pace))
		require.NoError(t, err)
	}

	require.EqualValues(t, 2, p.log.Written().Offset)
	require.EqualValues(t, 2, p.rt.Counts.Fired.Load())
	require.EqualValues(t, 1, p.rt.Counts.ScheduleLost.Load())
	require.Zero(t, idleState(p).delays.Len())
}
