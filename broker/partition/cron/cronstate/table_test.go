package cronstate

import (
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// rig drives a Table as a partition does, for a topic with one partition.
type rig struct {
	Table
	t     *testing.T
	now   int64
	index uint64
}

func newRig(t *testing.T) *rig { return &rig{t: t, now: at(t, "2027-01-01 00:00 +00:00")} }

func (r *rig) apply(record *cronwire.Record, err error) (changed bool) {
	r.t.Helper()
	require.NoError(r.t, err)
	if record != nil {
		r.index++
		r.Apply(record, r.index)
	}
	return record != nil
}

func (r *rig) put(spec cronwire.Spec) (changed bool) {
	r.t.Helper()
	require.NoError(r.t, Normalize(&spec))
	record, _, err := r.Put(&spec, 0, r.now)
	return r.apply(record, err)
}

func (r *rig) fire() {
	due, refused := r.Due(r.now, Routing{Partitions: 1}, "")
	require.NoError(r.t, refused)
	for _, record := range due {
		r.index++
		r.ApplyFire(&record, r.index)
	}
}

// pending decodes the pending messages as "day time value", with "+n" for n skipped occurrences.
func (r *rig) pending() (list []string, last uint64) {
	frames, last, err := r.Batch(0)
	require.NoError(r.t, err)
	for len(frames) > 0 {
		f := protocol.Frame(frames[:protocol.HeaderOf(frames).FrameSize()])
		frames = frames[len(f):]
		it := protocol.Records(f)
		require.True(r.t, it.Next())
		when, _ := it.Record.Headers.Get(cronwire.HeaderTime)
		text := fmt.Sprintf("%s %s %s", when[8:10], when[11:19], it.Record.Value)
		if n, ok := it.Record.Headers.Get(cronwire.HeaderSkipped); ok {
			text += "+" + string(n)
		}
		list = append(list, strings.TrimSpace(text))
	}
	return list, last
}

// jump moves the clock at once, and returns what is then published.
func (r *rig) jump(d time.Duration) (published []string) {
	for r.now += int64(d); r.Next() <= r.now || len(r.Targets()) > 0; {
		r.fire()
		list, last := r.pending()
		r.Published(0, last)
		published = append(published, list...)
	}
	return published
}

func (r *rig) info(name string) cronwire.Info {
	info, err := r.Describe(name, r.now, Routing{Partitions: 1}, 1)
	require.NoError(r.t, err)
	return info
}

func TestMissedOccurrences(t *testing.T) {
	const hour = time.Hour
	for _, c := range []struct {
		missed   cronwire.Missed
		downtime time.Duration
		want     []string
		next     string // half an hour later or more
	}{
		{cronwire.MissedSkip, hour + Grace, []string{"01 01:00:00"}, "01 02:00:00"},
		{cronwire.MissedSkip, hour + Grace + 1, nil, "01 02:00:00 +1"},
		{cronwire.MissedSkip, 3*hour + time.Second, []string{"01 03:00:00 +2"}, "01 04:00:00"},
		{cronwire.MissedSkip, 3*hour + hour/2, nil, "01 04:00:00 +3"},
		{cronwire.MissedLatest, 3*hour + hour/2, []string{"01 03:00:00 +2"}, "01 04:00:00"},
		{cronwire.MissedLatest, 3*hour + time.Second, []string{"01 03:00:00 +2"}, "01 04:00:00"},
		{cronwire.MissedAll, 3*hour + time.Second, []string{"01 01:00:00", "01 02:00:00", "01 03:00:00"}, "01 04:00:00"},
	} {
		for _, expression := range []string{"@hourly", "@every 1h"} {
			r := newRig(t)
			r.put(cronwire.Spec{Name: "s", Expression: expression, Missed: c.missed})
			require.Equal(t, c.want, r.jump(c.downtime), "%s %+v", expression, c)
			require.Equal(t, []string{c.next}, r.jump(hour-c.downtime%hour), "%s %+v", expression, c)
			info := r.info("s")
			require.EqualValues(t, c.downtime/hour+1, info.Fired+info.Skipped)
		}
	}
}

func TestAShortOutageSkipsNothing(t *testing.T) {
	r := newRig(t)
	r.put(cronwire.Spec{Name: "s", Expression: "@every 1s", Missed: cronwire.MissedSkip})
	require.Len(t, r.jump(time.Minute), 60)
}

func TestCatchingUpIsBounded(t *testing.T) {
	r := newRig(t)
	r.put(cronwire.Spec{Name: "s", Expression: "* * * * *", Missed: cronwire.MissedAll})
	got := r.jump(100*365*24*time.Hour + 30*time.Second)
	require.Len(t, got, MaxCatchUp+1)
	require.Equal(t, "07 22:20:00 +10000", got[0])
	require.Equal(t, "08 00:00:00", got[MaxCatchUp])
}

func TestAClockThatIsSetBackRepeatsNothing(t *testing.T) {
	r := newRig(t)
	spec := cronwire.Spec{Name: "s", Expression: "@hourly"}
	r.put(spec)
	require.Len(t, r.jump(2*time.Hour), 1)
	require.Empty(t, r.jump(-90*time.Minute))
	require.Contains(t, r.info("s").Problem, "clock was set back")
	r.apply(r.Pause("s", true, r.now))
	r.apply(r.Pause("s", false, r.now))
	spec.Expression = "0 0-23 * * *"
	r.put(spec)
	require.Empty(t, r.jump(90*time.Minute))
	require.Empty(t, r.info("s").Problem)
	require.Equal(t, []string{"01 03:00:00"}, r.jump(time.Hour))
}

func TestUpdatesAndPauses(t *testing.T) {
	r := newRig(t)
	spec := cronwire.Spec{Name: "s", Expression: "@every 60m", Missed: cronwire.MissedAll, HasValue: true, Value: "a"}
	require.True(t, r.put(spec))
	r.now += int64(90 * time.Minute)
	spec.Expression, spec.Zone = "@EVERY  1h0m0s", "utc"
	require.False(t, r.put(spec), "the same definition")
	r.fire()
	spec.Value = "b"
	require.True(t, r.put(spec))
	require.Equal(t, []string{"01 01:00:00 a", "01 02:00:00 b"}, r.jump(time.Hour), "a pending occurrence keeps its message")

	spec.Expression = "*/10 * * * *"
	r.put(spec)
	require.Equal(t, []string{"01 02:40:00 b"}, r.jump(10*time.Minute), "new times do not reach back")

	require.True(t, r.apply(r.Pause("s", true, r.now)))
	require.False(t, r.apply(r.Pause("s", true, r.now)))
	spec.Value = "c"
	r.put(spec)
	require.Empty(t, r.jump(time.Hour), "an update keeps the pause")
	require.Empty(t, r.info("s").Next)
	r.apply(r.Pause("s", false, r.now))
	require.Equal(t, []string{"01 03:50:00 c"}, r.jump(10*time.Minute))

	r.apply(r.Delete("s"))
	require.Empty(t, r.jump(time.Hour))
	require.True(t, r.Used())
	_, err := r.Delete("s")
	require.ErrorIs(t, err, protocol.UnknownCron)
}

func TestAPauseCountsTheOverdueOccurrencesThatItDrops(t *testing.T) {
	r := newRig(t)
	r.put(cronwire.Spec{Name: "s", Expression: "@every 10s"})
	r.now += int64(35 * time.Second)
	r.fire()
	r.apply(r.Pause("s", true, r.now))
	require.Equal(t, []string{"01 00:00:10"}, r.jump(time.Minute))
	r.apply(r.Pause("s", false, r.now))
	require.Equal(t, []string{"01 00:01:40 +2"}, r.jump(5*time.Second))
}

func TestALargeTableIsPagedAndPublishedInTicketOrder(t *testing.T) {
	const schedules = 2500
	r := newRig(t)
	for i := range schedules {
		r.put(cronwire.Spec{Name: fmt.Sprint(i), Expression: "@daily", HasValue: true, Value: fmt.Sprintf("%-500d", i)})
	}
	names := map[string]bool{}
	for after, more := "", true; more; {
		page := r.Page(after, r.now, Routing{Partitions: 1}, 1)
		require.Less(t, len(page.AppendTo(nil)), protocol.MaxControlFrame-protocol.HeaderSize)
		for _, info := range page.Items {
			after, names[info.Spec.Name] = info.Spec.Name, true
		}
		more = page.More
	}
	require.Len(t, names, schedules)

	for r.now += int64(24 * time.Hour); r.Next() <= r.now; {
		r.fire()
	}
	first, last := r.pending()
	require.Less(t, len(first), schedules)
	r.Published(0, last)
	restored := &rig{t: t, now: r.now}
	require.NoError(t, restored.Restore(r.AppendSnapshot(nil)))
	rest := r.jump(0)
	require.Len(t, rest, schedules-len(first))
	require.Equal(t, rest, restored.jump(0))
}

// The table keeps its order, its next time and its counts up to date; here they are compared with a scan.
func TestRandomChangesKeepTheIndexesOfTheTable(t *testing.T) {
	r, rng := newRig(t), rand.New(rand.NewPCG(1, 1))
	names := map[string]bool{}
	for step := range 6000 {
		name := fmt.Sprint(rng.IntN(1500))
		switch choice := rng.IntN(100); {
		case choice < 60 && step < 4000:
			r.put(cronwire.Spec{Name: name, Expression: fmt.Sprintf("@every %ds", 1+rng.IntN(50))})
			names[name] = true
		case choice < 80 && names[name]:
			r.apply(r.Delete(name))
			delete(names, name)
		case choice < 90 && names[name]:
			r.apply(r.Pause(name, rng.IntN(2) == 0, r.now))
		case choice == 97:
			r.now += int64(time.Second)
			r.fire()
		case choice == 98:
			r.Refused(0, "full")
		case choice == 99:
			_, last := r.pending()
			r.Published(0, last-uint64(rng.IntN(20)))
		}
		if step%50 != 0 {
			continue
		}
		var listed []string
		next, problems, bytes := int64(Never), 0, int64(0)
		for e := range r.byName.after("") {
			listed, next, bytes = append(listed, e.Spec.Name), min(next, e.due()), bytes+bytesOf(&e.Spec)
			if r.problem(e, r.now) != "" {
				problems++
			}
		}
		require.Equal(t, slices.Sorted(maps.Keys(names)), listed)
		schedules, blocked := r.Counts(r.now)
		require.Equal(t, []int64{next, bytes, int64(len(names)), int64(problems)}, []int64{r.Next(), r.Bytes(), int64(schedules), int64(blocked)})
	}
}

// checkCounter allows every owner, and counts how often it is asked.
type checkCounter struct{ calls int }

func (c *checkCounter) Check(string, string) error          { c.calls++; return nil }
func (c *checkCounter) Charge(string, string, uint64) error { c.calls++; return nil }

func TestChangingAndFiringOneScheduleLooksAtNoOther(t *testing.T) {
	r, owners := newRig(t), new(checkCounter)
	r.Bind("t", owners)
	set := func(name, expression string) {
		record, _, err := r.Put(new(cronwire.WithOwner(cronwire.Spec{Name: name, Expression: expression, Zone: "UTC"}, "ann")), 0, r.now)
		r.apply(record, err)
		r.Counts(r.now)
	}
	for i := range 2 * reviewBatch {
		set(fmt.Sprint(i), "@daily")
	}
	owners.calls = 0
	set("often", "@every 1s")
	require.Len(t, r.jump(time.Second), 1)
	r.apply(r.Delete("often"))
	r.Counts(r.now)
	require.Less(t, owners.calls, 5)

	owners.calls = 0
	next, _ := r.Review("")
	require.NotEmpty(t, next)
	r.Counts(r.now)
	require.Equal(t, reviewBatch, owners.calls)
}

// perSecond is a quota of one message in each second of the rig's clock.
type perSecond struct {
	*rig
	usedIn int64
}

func (*perSecond) Check(string, string) error { return nil }

func (q *perSecond) Charge(string, string, uint64) error {
	if q.usedIn == q.now/second {
		return protocol.Throttled
	}
	q.usedIn = q.now / second
	return nil
}

func TestAPunctualScheduleDoesNotOvertakeOneThatWasRefusedLate(t *testing.T) {
	r := newRig(t)
	r.Bind("t", &perSecond{rig: r})
	for _, name := range []string{"a", "b"} {
		spec := cronwire.Spec{Name: name, Expression: "@every 1s", Zone: "UTC"}
		record, _, err := r.Put(new(cronwire.WithOwner(spec, "ann")), 0, r.now)
		r.apply(record, err)
	}

	var fired []string
	for lateness := 5 * time.Millisecond; len(fired) < 6; lateness = 0 { // only the first timer is late
		r.now = max(r.now, r.Next()) + int64(lateness)
		due, _ := r.Due(r.now, Routing{Partitions: 1}, "")
		for _, record := range due {
			r.index++
			r.ApplyFire(&record, r.index)
			r.Published(0, record.Ticket)
			fired = append(fired, record.Name)
		}
	}
	require.Equal(t, []string{"a", "b", "a", "b", "a", "b"}, fired)
}

func TestLimitsAreThoseOfTheProtocol(t *testing.T) {
	rows := map[string]uint64{}
	for _, l := range protocol.Limits {
		if strings.HasPrefix(l.Name, "cron_") {
			rows[l.Name] = l.Value
		}
	}
	require.Equal(t, map[string]uint64{"cron_schedules": cronwire.MaxSchedules, "cron_message": cronwire.MaxMessage,
		"cron_expression": cronwire.MaxExpression, "cron_times": cronwire.MaxTimes}, rows)
}

func TestAStoredScheduleWithAnUnknownZoneWaits(t *testing.T) {
	r := newRig(t)
	r.apply(&cronwire.Record{Spec: cronwire.Spec{Name: "s", Expression: "@daily", Zone: "Mars/Olympus"}}, nil)
	require.Empty(t, r.jump(48*time.Hour))
	require.Contains(t, r.info("s").Problem, "unknown time zone")
}

// storedSnapshot is the format in checkpoints: one schedule with a pending occurrence.
const storedSnapshot = "800663f8eaa53a0100000001000018f682b17d0e4000000173000740686f75726c79000a417369612f546f6b796f00030100016b0000010001760000" +
	"000000000001000000000000000218f682b17d0e40000000000000000001000000000000000100000000000000000100017318f682b17d0e40000000" +
	"000000000001800663f8eaa53a0100000000000173000740686f75726c79000a417369612f546f6b796f00030100016b000001000176"

func TestSnapshotFormat(t *testing.T) {
	r := newRig(t)
	r.put(cronwire.Spec{Name: "s", Expression: "@hourly", Zone: "Asia/Tokyo", Lane: protocol.LaneLow, HasKey: true, Key: "k", HasValue: true, Value: "v"})
	r.now += int64(150 * time.Minute)
	r.fire()
	require.Equal(t, storedSnapshot, hex.EncodeToString(r.AppendSnapshot(nil)))

	stored, err := hex.DecodeString(storedSnapshot)
	require.NoError(t, err)
	restored := &rig{t: t, now: r.now}
	for n := range len(stored) {
		require.Error(t, restored.Restore(stored[:n]))
	}
	require.NoError(t, restored.Restore(stored))
	require.Equal(t, r.info("s"), restored.info("s"))
	require.Equal(t, r.Needed(), restored.Needed())
	require.Equal(t, []string{"01 02:00:00 v+1", "01 03:00:00 v"}, restored.jump(30*time.Minute))
}

// Version 0.2.0 stored any header that a user gave.
func TestAHeaderThatVersion020StoredNamesNoOwner(t *testing.T) {
	headers, err := protocol.Headers(nil).Append("x-cron-owner", []byte("ann"))
	require.NoError(t, err)
	spec := cronwire.Spec{Name: "s", Expression: "@every 1s", Zone: "UTC", Headers: string(headers)}
	var table Table
	table.Apply(&cronwire.Record{Spec: spec}, 1)
	require.Empty(t, table.byName.get("s").owner)
	info, err := table.Describe("s", 0, Routing{Partitions: 1}, 1)
	require.NoError(t, err)
	described, owner := cronwire.SplitOwner(info.Spec)
	require.Empty(t, owner)
	require.Equal(t, spec, described)
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAScheduleIsDeletedAtTheLimitOfItsTopic(t *testing.T) {
	r := newRig(t)
	r.put(cronwire.Spec{Name: "old", Expression: "@daily"})
	r.put(cronwire.Spec{Name: "kept", Expression: "@daily"})
	r.byName.len = cronwire.MaxSchedules
	_, _, err := r.Put(&cronwire.Spec{Name: "more"}, 0, r.now)
	require.ErrorIs(t, err, protocol.Quota)
	r.apply(r.Delete("old"))
	require.True(t, r.put(cronwire.Spec{Name: "more", Expression: "@daily"}))
}
