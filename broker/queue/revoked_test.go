package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// withRevokedJob runs a test for each way to end the running job 0, whose key also has job 1.
func withRevokedJob(t *testing.T, test func(t *testing.T, q *keyedQueue, lease uint64)) {
	limits := map[string]func(*Config){
		"ordered": func(c *Config) { c.Ordered = true },
		"fair":    func(c *Config) { c.Fair, c.KeyInFlight = true, 1 },
	}
	ends := map[string]func(*keyedQueue){
		"cancel": func(q *keyedQueue) { q.Cancel(0, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord)) },
		"purge":  func(q *keyedQueue) { q.Purge(1, q.now, new(protocol.SettleRecord)) },
		"trim":   func(q *keyedQueue) { q.Trim(1) },
	}
	for limitName, limit := range limits {
		for endName, end := range ends {
			t.Run(limitName+"/"+endName, func(t *testing.T) {
				q := newKeyed(t, limit)
				q.publish(7, 7)
				require.Equal(t, []uint64{0}, q.take(9))
				lease, _ := q.LeaseOf(0)
				end(q)
				require.Equal(t, protocol.StateSettled, q.State(0))
				require.Empty(t, q.take(9), "the handler is still running")

				test(t, q, lease)
				require.Equal(t, []uint64{1}, q.take(9))
				q.end(protocol.SettleAck, 1)
				require.Zero(t, q.Memory().Keys)
			})
		}
	}
}

// tickTo requires that job 1 waits until a time, and advances to it.
func (q *keyedQueue) tickTo(due int64) {
	require.Equal(q.t, due, q.Next())
	q.Tick(due-1, 9, nil, new(protocol.SettleRecord))
	require.Empty(q.t, q.take(9))
	q.now = due
	q.Tick(due, 9, nil, new(protocol.SettleRecord))
}

func TestARevokedJobKeepsItsKeyUntilItsWorkerSettlesIt(t *testing.T) {
	withRevokedJob(t, func(t *testing.T, q *keyedQueue, lease uint64) {
		refuse := func(consumer uint64, verb protocol.SettleVerb) {
			it := protocol.SettleItem{Verb: verb, Lease: lease, Records: 1}
			require.ErrorIs(t, q.Settle(consumer, &it, q.now, new(protocol.SettleRecord)), protocol.LeaseLost)
		}
		refuse(1, protocol.SettleExtend)
		refuse(2, protocol.SettleAck)
		require.Empty(t, q.take(9))
		refuse(1, protocol.SettleNack)
	})
}

func TestARevokedJobKeepsItsKeyUntilItsLeaseWouldEnd(t *testing.T) {
	withRevokedJob(t, func(_ *testing.T, q *keyedQueue, _ uint64) {
		c := q.c
		c.Fair = !c.Fair
		q.SetConfig(c)
		q.Disconnect(1, q.now, 5, 5)
		q.Resume(1, q.now, new(protocol.SettleRecord))
		q.Shift(100)
		q.tickTo(q.c.Visibility + 100)
	})
}

func TestARevokedJobFreesItsKeyAfterItsWorkerHasGone(t *testing.T) {
	withRevokedJob(t, func(_ *testing.T, q *keyedQueue, _ uint64) {
		q.Disconnect(1, q.now, 5, 5)
		q.tickTo(5)
	})
}

func TestARevokedJobKeepsItsKeyWhileTheRestOfItsLeaseIsExtended(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(7, 8, 7)
	var leases protocol.LeaseRecord
	q.Lease(q.request(9), Filter{}, q.now, &leases, new(protocol.SettleRecord))
	require.Len(t, leases.Grants, 1)
	require.True(t, q.Cancel(0, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord)))
	q.now = 10
	q.end(protocol.SettleExtend, 1)
	q.end(protocol.SettleAck, 1)
	q.tickTo(q.c.Visibility + 10)
	require.Equal(t, []uint64{2}, q.take(9))
}

func TestARevokedJobKeepsItsKeyAcrossARestart(t *testing.T) {
	withRevokedJob(t, func(t *testing.T, q *keyedQueue, _ uint64) {
		running := q.AppendRunning(nil)
		q.restart()
		require.ErrorIs(t, New(1, 0, q.c).RestoreRunning(running[:len(running)-1]), ErrSnapshot)
		require.NoError(t, q.RestoreRunning(running))
		q.now = q.c.Visibility
		q.Prolong(q.now)
		q.tickTo(q.now + int64(minOutageGrace))
	})
}

func TestAJobThatIsRevokedBeforeItsKeyIsReadKeepsIt(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Fair, c.KeyInFlight = true, 1 })
	q.publish(7, 0, 7)
	require.Equal(t, []uint64{0, 1}, q.take(9))
	q.restart()
	q.CancelRange(0, 2, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord))
	q.publish(0)
	require.Equal(t, []uint64{3}, q.take(9), "a job without a key holds back no other")
	q.end(protocol.SettleAck, 3)
	q.tickTo(q.c.Visibility)
	require.Equal(t, []uint64{2}, q.take(9))
}

// withRevokedLease returns a queue whose first two jobs were cancelled in one lease. Each of their keys has another job.
func withRevokedLease(t *testing.T) (q *keyedQueue, lease uint64) {
	q = newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(7, 8, 7, 8)
	var leases protocol.LeaseRecord
	q.Lease(q.request(9), Filter{}, q.now, &leases, new(protocol.SettleRecord))
	require.Len(t, leases.Grants, 1)
	q.CancelRange(0, 2, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord))
	return q, leases.Grants[0].Lease
}

func TestSettlingARevokedJobFreesOnlyItsOwnKey(t *testing.T) {
	for settled := range uint64(2) {
		q, lease := withRevokedLease(t)
		it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: lease, Base: settled, Records: 1}
		require.ErrorIs(t, q.Settle(1, &it, q.now, new(protocol.SettleRecord)), protocol.LeaseLost)
		require.Equal(t, []uint64{settled + 2}, q.take(9))
		require.True(t, q.KeepsKeys())
	}
}

func TestTheDisconnectionOfAnotherWorkerFreesNoKeptKey(t *testing.T) {
	q, _ := withRevokedLease(t)
	q.Disconnect(2, q.now, 5, 5)
	q.tickTo(q.c.Visibility)
	require.Equal(t, []uint64{2, 3}, q.take(9))
}

func TestADisconnectionFreesItsKeysBeforeThoseOfEarlierLeases(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(7, 8, 7, 8)
	for consumer := range uint64(2) {
		r := q.request(1)
		r.Consumer = 1 + consumer
		q.Lease(r, Filter{}, int64(consumer), new(protocol.LeaseRecord), new(protocol.SettleRecord))
	}
	q.CancelRange(0, 2, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord))
	q.Disconnect(2, q.now, 5, 5)
	q.tickTo(5)
	require.Equal(t, []uint64{3}, q.take(9))
}

func TestARevokedJobKeepsItsKeyAcrossARewind(t *testing.T) {
	var p Priorities
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.Queue = p.New(1, 0, q.c)
	q.publish(7, 7)
	require.Equal(t, []uint64{0}, q.take(9))
	q.Cancel(0, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord))
	q.Queue = p.Rewind(q.Queue, 1, 2, q.c)
	q.Extend(2)
	q.tickTo(q.c.Visibility)
	require.Equal(t, []uint64{1}, q.take(9))
}

func TestATickEndsALimitedNumberOfRevokedLeases(t *testing.T) {
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.publish(7, 8)
	require.Len(t, q.take(9), 2)
	q.CancelRange(0, 2, jobwire.ReasonCancelled, q.now, new(protocol.SettleRecord))
	require.True(t, q.Tick(q.c.Visibility, 1, nil, new(protocol.SettleRecord)), "the second lease is due too")
	require.True(t, q.KeepsKeys())
	require.False(t, q.Tick(q.c.Visibility, 1, nil, new(protocol.SettleRecord)))
	require.False(t, q.KeepsKeys())
}
