package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Sessions go by the time that passes: a clock that is set expels nobody who is there, and keeps nobody who is not.
func TestSessionsLastAsLongAsWasSaidWhateverTheClock(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for name, by := range map[string]time.Duration{"a year ahead": year, "a year back": -year, "7 s ahead": 7 * time.Second} {
		t.Run(name, func(t *testing.T) {
			var c, passed clock
			c.ns.Store(1_800_000_000 * int64(time.Second))
			passed.ns.Store(int64(time.Hour))
			opened, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return c.now() + passed.now() }, Elapsed: passed.now, Upkeep: time.Hour})
			require.NoError(t, err)
			b := &world{opened, New(opened, nil)}
			t.Cleanup(func() { require.NoError(t, b.close()) })
			_, err = b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}})
			require.NoError(t, err)
			one, two := member(t, b, "g", 1, "t"), member(t, b, "g", 2, "t")
			both := []*fakeMember{one, two}
			settleGroup(t, b, &passed, both, func() bool { return len(one.own()) == 2 && len(two.own()) == 2 })

			c.ns.Add(int64(by))
			b.Groups.Tick()
			info, err := b.Describe("g", &protocol.GroupDescribe{}, nil)
			require.NoError(t, err)
			require.Zero(t, info.Expired)
			require.Len(t, info.Members, 2)
			for _, m := range info.Members {
				left := time.Duration(int64(m.Deadline) - c.now() - passed.now())
				require.Greater(t, left, time.Duration(0), "told by the clock of now")
				require.LessOrEqual(t, left, 6*time.Second)
			}
			silent := passed.now()
			settleGroup(t, b, &passed, []*fakeMember{one}, func() bool { return two.over() != nil })
			took := time.Duration(passed.now() - silent)
			settleGroup(t, b, &passed, []*fakeMember{one}, func() bool { return len(one.own()) == 4 })
			require.GreaterOrEqual(t, took, 6*time.Second-20*time.Millisecond)
			require.Less(t, took, time.Minute)
			require.Equal(t, protocol.Fenced, two.over().Code)
		})
	}
}
