package partition

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// publishKeys stores a message of some size for each key, and waits until they are visible.
func publishKeys(t *testing.T, p *Core, size int, keys ...string) {
	for _, key := range keys {
		var batch protocol.Batch
		require.NoError(t, batch.Add([]byte(key), make([]byte, size), nil))
		run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		_, err = p.Append([]storage.Entry{{Run: run}}, true)
		require.NoError(t, err)
	}
	synctest.Wait()
}

// createQueue creates the queue q of generation 1, which begins at the first message.
func createQueue(t *testing.T, p *Core, settings ...protocol.Setting) {
	spec := protocol.SubscriptionSpec{Name: "q", DeadLetter: protocol.NoDeadLetter, Settings: settings}
	_, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1, Spec: spec})
	require.NoError(t, err)
}

func readQueue(p *Core) activity.Reading {
	return p.ReadQueue(1, InFull, func() bool { return true })
}

func TestTheAccountCountsEachWaitingMessageUnderOneReason(t *testing.T) {
	type waits struct{ resume, key, rate, worker uint64 }
	for name, c := range map[string]struct {
		reading activity.Reading
		want    waits
	}{
		"no reason": {activity.Reading{}, waits{worker: 5}},
		"keys":      {activity.Reading{BehindKeys: 2}, waits{key: 2, worker: 3}},
		"a rate":    {activity.Reading{BehindKeys: 2, AtRate: 1}, waits{key: 2, rate: 3}},
		"paused":    {activity.Reading{BehindKeys: 2, AtRate: 1, Paused: true}, waits{resume: 5}},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPartition(t)
			createQueue(t, p)
			r := c.reading
			r.Ready, r.Leased, r.Retrying, r.Snoozed = 5, 7, 4, 1
			idleState(p).queues[1].readAccount(&r, new(meter.Interval), InFull)

			n := &r.Account.Counts
			require.Equal(t, c.want, waits{n[activity.WaitsForResume], n[activity.WaitsForKey], n[activity.WaitsForRate], n[activity.WaitsForWorker]})
			require.EqualValues(t, 7, n[activity.Leased])
			require.EqualValues(t, 1, n[activity.WaitsSnoozed])
			require.EqualValues(t, 3, n[activity.WaitsForRetry])
		})
	}
}

func TestAQueueReportsThatItStillReadsTheOlderMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, backfillStepBytes/4, "a", "b")
		createQueue(t, p)
		r := readQueue(p)
		require.Equal(t, 1, r.Backfills)
		require.False(t, r.BackfillFails)
		require.EqualValues(t, 2, r.Ready)
		p.backfillFails.Store(true)
		require.True(t, readQueue(p).BackfillFails)

		st := p.lockState()
		require.NoError(t, st.completeBackfill(st.queues[1]))
		st.UnlockAll()
		r = readQueue(p)
		require.Zero(t, r.Backfills)
		require.False(t, r.BackfillFails)
		require.EqualValues(t, 2, r.Ready)
	})
}
