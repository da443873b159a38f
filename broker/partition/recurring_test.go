package partition

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

func everyMinute(name string) *cronwire.Spec {
	return &cronwire.Spec{Name: name, Expression: "* * * * *", Lane: protocol.LaneNormal, HasValue: true, Value: "v"}
}

func (r *running) putSchedule(spec *cronwire.Spec) cronwire.PutReply {
	reply, err := r.p.cron.Put(r.Context(), spec, "")
	require.NoError(r, err)
	return reply
}

func (r *running) schedule(name string) cronwire.Info {
	page, err := r.p.cron.List(r.Context(), &cronwire.List{Name: name})
	require.NoError(r, err)
	return page.Items[0]
}

func (r *running) requireSchedules(want, wantBlocked uint64) {
	r.Helper()
	schedules, blocked := r.p.cron.Counts()
	require.Equal(r, []uint64{want, wantBlocked}, []uint64{schedules, blocked})
}

func TestAScheduleGivesAQueueEachOccurrenceOnce(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publish("earlier")
		urgent := everyMinute("s")
		urgent.Lane = protocol.LaneHigh
		r.putSchedule(urgent)
		r.requireDurable()
		r.pass(time.Second)
		for n := 1; n <= 3; n++ {
			interrupt(r)
			r.requireSchedules(1, 0)
			r.pass(time.Minute)
			require.Equal(r, 1+n, r.end())
		}
		require.EqualValues(r, 3, r.schedule("s").Fired)
		require.Zero(r, r.schedule("s").Pending)
		require.EqualValues(r, 1, r.join(1, ConsumerOptions{}).take().Base, "it has its priority")
		r.stop()
		r.requireSchedules(0, 0)
	})
}

func TestAScheduleIsChangedPausedAndDeleted(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		version := func() uint64 {
			v, err := r.p.cron.Version(r.Context(), "s")
			require.NoError(r, err)
			return v
		}
		require.True(r, r.putSchedule(everyMinute("s")).Created)
		created := version()
		same := r.putSchedule(everyMinute("s"))
		require.False(r, same.Changed)
		require.Equal(r, "s", same.Info.Spec.Name)
		require.Equal(r, created, version())

		info, err := r.p.cron.Pause(r.Context(), "s", true)
		require.NoError(r, err)
		require.True(r, info.Paused)
		interrupt(r)
		require.Greater(r, version(), created)
		r.pass(150 * time.Second)
		require.Zero(r, r.end())

		_, err = r.p.cron.Pause(r.Context(), "s", false)
		require.NoError(r, err)
		r.pass(time.Minute)
		require.Equal(r, 1, r.end())

		require.NoError(r, r.p.cron.Delete(r.Context(), "s"))
		interrupt(r)
		r.pass(time.Minute)
		require.Equal(r, 1, r.end())
		require.Zero(r, version())
		require.Error(r, r.p.cron.Delete(r.Context(), "s"))
		r.requireSchedules(0, 0)
	})
}

func TestAnOccurrenceThatWasRefusedIsPublishedLater(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.putSchedule(everyMinute("s"))
		r.beginOutage(protocol.NoSpace)
		r.pass(61 * time.Second)
		interrupt(r)
		require.Zero(r, r.end())
		require.NotZero(r, r.schedule("s").Pending)
		require.NotEmpty(r, r.schedule("s").Problem)

		r.endOutage()
		require.Equal(r, 1, r.end())
		require.EqualValues(r, 1, r.p.rt.Counts.CronPublished.Load())
		require.Empty(r, r.schedule("s").Problem)
		r.requireSchedules(1, 0)
	})
}

func TestOccurrencesThatWereMissedWhileStoppedAreCounted(t *testing.T) {
	withRunning(t, func(r *running) {
		r.putSchedule(everyMinute("s"))
		r.kill()
		r.pass(10*time.Minute + time.Second)
		require.NoError(r, r.open())
		r.pass(time.Second)
		published, skipped := uint64(r.end()), r.p.rt.Counts.CronSkipped.Load()
		require.Positive(r, skipped)
		require.EqualValues(r, 10, published+skipped)
		require.Equal(r, skipped, r.schedule("s").Skipped)
	})
}

func TestAChangeDoesNotDropAnOccurrenceThatIsJustDue(t *testing.T) {
	withRunning(t, func(r *running) {
		r.putSchedule(everyMinute("s"))
		r.clockStep.Store(int64(time.Minute)) // the timer has not noticed yet
		_, err := r.p.cron.Pause(r.Context(), "s", true)
		require.NoError(r, err)
		r.pass(time.Second)
		require.Equal(r, 1, r.end())
	})
}

// occurrences encodes a message for each ticket number.
func occurrences(t *testing.T, numbers ...uint64) (frames []byte) {
	for _, n := range numbers {
		batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagTicket, Ticket: cronwire.TicketBit | n}}
		require.NoError(t, batch.Add(nil, []byte("v"), nil))
		frames = append(frames, batch.Seal()...)
	}
	return frames
}

func TestAPartitionDropsTheOccurrencesThatItAlreadyHas(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		send := func(frames []byte) error { return r.p.cron.AppendOccurrences(r.Context(), frames) }
		require.NoError(r, send(occurrences(r.T, 1, 2)))
		r.requireDurable()
		interrupt(r)
		require.NoError(r, send(occurrences(r.T, 2)))
		require.NoError(r, send(occurrences(r.T, 1, 2, 3, 4)))
		require.Equal(r, 4, r.end())

		next := occurrences(r.T, 5)
		require.ErrorIs(r, send(next[:len(next)-1]), protocol.BadFrame)
		require.ErrorIs(r, send(occurrences(r.T, 6, 5)), protocol.BadFrame)
		next[len(next)-1]++
		require.Error(r, send(next))
		require.Equal(r, 4, r.end())
	})
}

// revocableOwners refuses all owners while revoked is set.
type revocableOwners struct{ revoked atomic.Bool }

func (o *revocableOwners) Charge(user, topic string, _ uint64) error { return o.Check(user, topic) }

func (o *revocableOwners) Check(string, string) error {
	if o.revoked.Load() {
		return protocol.Quota
	}
	return nil
}

func TestAScheduleFiresOnlyWhileItsOwnerMayPublish(t *testing.T) {
	withRunning(t, func(r *running) {
		_, err := r.p.cron.Put(r.Context(), everyMinute("s"), "owner")
		require.NoError(r, err)
		r.pass(61 * time.Second)
		require.Zero(r, r.end(), "nobody knows the users yet")

		var owners revocableOwners
		r.p.rt.Cron.SetOwners(&owners)
		r.pass(time.Minute)
		published := r.end()
		require.Positive(r, published)
		r.requireSchedules(1, 0)

		owners.revoked.Store(true)
		r.maintain()
		r.requireSchedules(1, 1)
		r.pass(time.Minute)
		require.Equal(r, published, r.end())
	})
}

func TestOnlyARevisionThatIsNotOutdatedRemovesOrRestoresASchedule(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		declare := func(m cronwire.Declaration, wantChanged bool, wantInForce uint64) {
			r.Helper()
			m.Spec = *everyMinute("s")
			reply, err := r.p.cron.Declare(r.Context(), &m, "")
			require.NoError(r, err)
			require.Equal(r, wantChanged, reply.Changed)
			require.Equal(r, wantInForce, reply.Revision)
		}
		declare(cronwire.Declaration{Revision: 2}, true, 2)
		declare(cronwire.Declaration{Revision: 1, Remove: true}, false, 2)
		r.pass(time.Minute)
		require.Equal(r, 1, r.end())

		declare(cronwire.Declaration{Revision: 3, Remove: true}, true, 3)
		interrupt(r)
		declare(cronwire.Declaration{Revision: 3, Remove: true}, false, 3)
		declare(cronwire.Declaration{Revision: 2}, false, 3)
		r.pass(time.Minute)
		require.Equal(r, 1, r.end(), "a removed schedule publishes nothing")

		declare(cronwire.Declaration{Revision: 4}, true, 4)
		r.pass(time.Minute)
		require.Equal(r, 2, r.end())
	})
}

func TestSchedulesBeyondALimitAreRefused(t *testing.T) {
	withRunning(t, func(r *running) {
		put := func(name string, size int) error {
			spec := everyMinute(name)
			spec.Value = strings.Repeat("v", size)
			_, err := r.p.cron.Put(r.Context(), spec, "")
			return err
		}
		_, err := r.p.cron.Put(r.Context(), &cronwire.Spec{Name: "s", Expression: "never"}, "")
		require.ErrorIs(r, err, protocol.BadRequest)
		require.ErrorIs(r, put("s", 8192), protocol.TooLarge)
		_, err = r.p.cron.List(r.Context(), &cronwire.List{Times: cronwire.MaxTimes + 1})
		require.ErrorIs(r, err, protocol.TooLarge)

		r.p.rt.Memory.SetLimit(budget.OverdraftFloor)
		accepted := 0
		for err = put("first", 4096); err == nil; err = put(fmt.Sprint("s", accepted), 4096) {
			accepted++
			require.Less(r, accepted, 100, "schedules take no memory")
		}
		require.ErrorIs(r, err, protocol.Quota)
		page, err := r.p.cron.List(r.Context(), &cronwire.List{After: "first"})
		require.NoError(r, err)
		require.NotEmpty(r, page.Items)
		r.requireSchedules(uint64(accepted), 0)
	}, protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: 8192})
}

func TestProducersDoNotStarveAScheduleAtTheBacklogLimit(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publish("a")
		send := func(n uint64) error { return r.p.cron.AppendOccurrences(r.Context(), occurrences(r.T, n)) }
		require.Error(r, send(1))
		require.Error(r, send(1))

		r.join(1, ConsumerOptions{}).finish(protocol.SettleAck, "")
		r.publish("takes the room")
		require.NoError(r, send(1))
		require.Error(r, send(2))
		require.Equal(r, 3, r.end())
	}, protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 1})
}
