package behavior

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// priorityCases cover which job is next.
var priorityCases = []testCase{
	{"higher priorities come first", []Feature{Queues, Priorities}, func(s *scene) {
		s.queue("q")
		for _, lane := range []client.Lane{client.Low, client.Normal, client.Critical} {
			s.publish(Message{Key: "k", Value: lane.String(), Lane: lane})
		}
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 3})
		require.Equal(s, []string{"critical#1", "normal#1", "low#1"}, s.jobs())
	}},

	{"strict priorities hold across partitions", []Feature{Queues}, func(s *scene) {
		s.queue("q", "strict_lanes=yes")
		for p := range 4 {
			s.put(p, client.Background, "background")
		}
		s.work(Worker{Start: steps{"background": {Takes: s.ample(moment)}, "high": {Takes: moment}, "critical": {Takes: moment}}.start})
		s.awaitRuns(1)
		s.put(1, client.High, "high")
		s.put(2, client.Critical, "critical", "critical")
		s.awaitRuns(5)
		require.Equal(s, []string{"background#1", "critical#1", "critical#1", "high#1", "background#1"}, s.jobs()[:5])
	}},

	{"weighted priorities hold across partitions", []Feature{Queues}, func(s *scene) {
		high, low := int(protocol.LaneWeights[protocol.LaneHigh]), int(protocol.LaneWeights[protocol.LaneBackground])
		s.queue("q")
		for p := range 3 {
			s.put(p, client.Background, slices.Repeat([]string{"background"}, high)...)
		}
		s.put(3, client.High, slices.Repeat([]string{"high"}, 2*high)...)
		s.work(Worker{Start: func(Job) Step {
			if len(s.log()) == high+low {
				return endless
			}
			return Step{}
		}, Drain: time.Millisecond})
		s.awaitRuns(high + low)
		background := slices.DeleteFunc(s.jobs(), func(j string) bool { return j == "high#1" })
		require.InDelta(s, low, len(background), 1, "%v", s.jobs())
	}},

	{"partitions are served in turn", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		s.put(0, client.Normal, "a", "a", "a")
		s.put(1, client.Normal, "b", "b", "b")
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 6})
		served := map[uint32]int{}
		for _, r := range s.log()[:4] {
			served[r.Partition]++
		}
		require.Equal(s, 4/min(2, s.partitions), served[0], "%v", s.jobs())
	}},

	{"one partition keeps every slot busy, and a busy worker holds no other job", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		s.put(1, client.Normal, "a", "b", "c", "d")
		s.work(Worker{Slots: 3, Start: always(Step{Takes: s.ample(2 * time.Second)})})
		s.soon("three jobs", func() bool { return len(s.log()) >= 3 })
		s.ran("a#1", "b#1", "c#1")
		began := time.Now()
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 4})
		s.startedAfter("d#1", began, 0)
	}},
}
