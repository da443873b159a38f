package lease

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const ms = time.Millisecond

func many(n int) string { return strings.Repeat(string(ordinary), n) }

func TestPickerTurns(t *testing.T) {
	high := func(messages string) fakePartition { return fakePartition{}.with(protocol.LaneHigh, messages) }
	keyed := func(keys int) fakePartition { return fakePartition{keys: keys}.with(protocol.LaneNormal, many(9)) }
	for name, c := range map[string]struct {
		partitions   []fakePartition
		strict, fair bool
		max          int
		want         []string // the requests of consecutive receives
	}{
		"partitions take turns across receives": {
			partitions: []fakePartition{holding("mm"), holding(""), holding("mm")}, max: 1,
			want: []string{"1 from 0", "1 from 2", "1 from 0", "1 from 2", ""},
		},
		"each partition is asked for what is missing": {
			partitions: []fakePartition{holding("mmmm"), holding("m"), holding(many(9))}, max: 10,
			want: []string{"10 from 0, 6 from 1, 5 from 2"},
		},
		"a weighted lane takes only its share while another waits": {
			partitions: []fakePartition{holding(many(99)), high(many(99))}, max: 10,
			want: []string{"2 from 1, 1 from 0, 2 from 1, 1 from 0, 2 from 1, 1 from 0, 1 from 0"},
		},
		"a strict lane is emptied first": {
			partitions: []fakePartition{holding("mm"), high("mmm")}, strict: true, max: 2,
			want: []string{"2 from 1", "2 from 1, 1 from 0"},
		},
		"a fair queue serves partitions by their keys": {
			partitions: []fakePartition{keyed(3), keyed(1)}, fair: true, max: 1,
			want: []string{"1 from 0", "1 from 0", "1 from 0", "1 from 1", "1 from 0"},
		},
		"a last attempt comes alone": {
			partitions: []fakePartition{holding("lm"), holding("m")}, max: 5,
			want: []string{"5 from 0, last attempt from 0", "5 from 1, 4 from 0"},
		},
		"a last attempt ends a response, and its partition keeps the turn": {
			partitions: []fakePartition{holding("m"), holding("l"), holding("m")}, max: 5,
			want: []string{"5 from 0, 4 from 1", "5 from 1, last attempt from 1", "5 from 2"},
		},
		"a partition that has delivered before its last attempt has had its turn": {
			partitions: []fakePartition{holding("ml"), holding("m")}, max: 5,
			want: []string{"5 from 0", "5 from 1, 4 from 0"},
		},
		"suspects are kept apart": {
			partitions: []fakePartition{holding("ss")}, max: 5,
			want: []string{"5 from 0, suspect from 0", "5 from 0, pause, suspect from 0"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newFakeQueue(t, c.partitions...)
			q.strict, q.fair = c.strict, c.fair
			var got []string
			for range c.want {
				got = append(got, q.receive(Request{Max: c.max}).leasing())
			}
			require.Equal(t, c.want, got)
		})
	}
}

func TestPickerSourcesOfStatuses(t *testing.T) {
	const normal = laneSet(1) << protocol.LaneNormal
	empty, one := holding(""), holding("m")
	for name, c := range map[string]struct {
		partitions []fakePartition
		cache      map[int]laneSet
		strict     bool
		wait       time.Duration
		want       string
	}{
		"the only partition needs no status": {
			partitions: []fakePartition{one},
			want:       "subscribe 0, 1 from 0",
		},
		"without a cache, every partition reports": {
			partitions: []fakePartition{empty, one},
			want:       "subscribe 0, subscribe 1, status 0, status 1, 1 from 1",
		},
		"with a cache, only the partition with messages is subscribed to": {
			partitions: []fakePartition{empty, one}, cache: map[int]laneSet{0: 0, 1: normal},
			want: "subscribe 1, 1 from 1",
		},
		"a partition that the cache lacks reports": {
			partitions: []fakePartition{empty, one}, cache: map[int]laneSet{0: 0},
			want: "subscribe 1, status 1, 1 from 1",
		},
		"a long wait believes an empty cache, and registers the worker": {
			partitions: []fakePartition{empty, one}, cache: map[int]laneSet{0: 0, 1: 0}, wait: trustingWait,
			want: "subscribe 0",
		},
		"a short wait does not believe an empty cache": {
			partitions: []fakePartition{empty, one}, cache: map[int]laneSet{0: 0, 1: 0}, wait: trustingWait - 1,
			want: "subscribe 0, subscribe 1, status 0, status 1, 1 from 1",
		},
		"strict lanes ignore the cache": {
			partitions: []fakePartition{empty, one}, cache: map[int]laneSet{0: 0, 1: normal}, strict: true,
			want: "subscribe 0, subscribe 1, status 0, status 1, 1 from 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newFakeQueue(t, c.partitions...)
			q.cache, q.strict = c.cache, c.strict
			require.Equal(t, c.want, q.receive(Request{Max: 1, Wait: c.wait}).all())
		})
	}
}

func TestPickerSurveysAFewPartitionsAndLooksFurtherOnlyIfItMust(t *testing.T) {
	const total = 3 * surveyWidth
	q := newFakeQueue(t, make([]fakePartition, total)...)
	q.partitions[total-1] = holding("mm")
	subscriptions := func() int { return len(q.receive(Request{Max: 1}).open) }
	require.Equal(t, total, subscriptions(), "the first receive has no hints")
	require.Equal(t, surveyWidth+1, subscriptions(), "a hint leads to the last partition")
	require.Equal(t, total, subscriptions(), "an empty response needs the status of all")
}

func TestPickerSlowLeaders(t *testing.T) {
	const slow = time.Second
	quick := func(messages string) fakePartition { return holding(messages).ledBy(1, 0) }
	late := func(messages string) fakePartition { return holding(messages).ledBy(2, slow) }
	missing := fakePartition{down: true, delay: slow}
	for name, c := range map[string]struct {
		partitions []fakePartition
		strict     bool
		in         Request
		want       string
		took       time.Duration
	}{
		"a receive with messages gives up on a silent leader": {
			partitions: []fakePartition{late("m"), quick("m")}, in: Request{Max: 2},
			want: "2 from 1", took: silentMargin,
		},
		"a receive without messages waits for it": {
			partitions: []fakePartition{late("m"), quick("")}, in: Request{Max: 2},
			want: "2 from 0", took: 3 * slow,
		},
		"SkipSlowLeaders does not": {
			partitions: []fakePartition{late("m"), quick("")}, in: Request{Max: 2, SkipSlowLeaders: true},
			want: "", took: silentMargin,
		},
		"strict lanes wait for every leader": {
			partitions: []fakePartition{late("m"), quick("m")}, strict: true, in: Request{Max: 1},
			want: "1 from 0", took: 3 * slow,
		},
		"a single leader is never slow": {
			partitions: []fakePartition{late("m"), late("m")}, in: Request{Max: 2, SkipSlowLeaders: true},
			want: "2 from 0, 1 from 1", took: 4 * slow,
		},
		"a missing leader does not delay the messages of others": {
			partitions: []fakePartition{missing, quick("m")}, in: Request{Max: 2},
			want: "2 from 1", took: 0,
		},
		"a receive without messages waits for a missing leader until that fails": {
			partitions: []fakePartition{missing, quick("")}, in: Request{Max: 2},
			want: "", took: slow,
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newFakeQueue(t, c.partitions...)
			q.strict = c.strict
			q.shared.leaders.nextProbe = q.now.Add(time.Hour)
			r := q.receive(c.in)
			require.Equal(t, c.want, r.leasing())
			require.Equal(t, c.took, r.took)
		})
	}
}

// queueWithSlowLeader has a quick partition with a backlog, and then three whose leader is known to be slow.
func queueWithSlowLeader(t *testing.T, delay time.Duration, messages string) *fakeQueue {
	late := holding(messages).ledBy(2, delay)
	q := newFakeQueue(t, holding(many(99)).ledBy(1, 0), late, late, late)
	q.shared.leaders.took[2] = jobwire.AnswerTimes{Last: delay, Previous: delay}
	return q
}

func TestPickerProbesTakeHalfOfTheTimeOfAWorker(t *testing.T) {
	q := queueWithSlowLeader(t, 100*ms, "mm")
	probe := q.receive(Request{Max: 5})
	require.Equal(t, "5 from 1, 2 from 2, 1 from 3", probe.leasing())
	require.Equal(t, 400*ms, probe.took, "the subscriptions, the statuses, the turn, and the others all at once")

	q.now = q.now.Add(probe.took - 1)
	require.Equal(t, "1 from 0", q.receive(Request{Max: 1}).leasing())
	q.now = q.now.Add(1)
	require.Equal(t, "1 from 3", q.receive(Request{Max: 1}).leasing())
}

// work runs a single worker that takes one job at a time, and returns the partitions of its first n jobs.
func (q *fakeQueue) work(n int, jobTime time.Duration) (from []int) {
	for range n {
		from = append(from, q.receive(Request{Max: 1}).from...)
		q.now = q.now.Add(jobTime)
	}
	return from
}

func TestPickerProbesTakeAtMostHalfOfTheReceivesOfAWorker(t *testing.T) {
	const probeTime = 300 * ms // the subscriptions, the statuses and the turn
	for name, c := range map[string]struct {
		jobTime time.Duration
		want    []int
	}{
		"jobs that are shorter than a probe": {jobTime: probeTime / 3, want: []int{1, 0, 0, 2, 0, 0}},
		"jobs that are as long as a probe":   {jobTime: probeTime, want: []int{1, 0, 2, 0, 3, 0}},
		"jobs that are longer than a probe":  {jobTime: time.Minute, want: []int{1, 0, 2, 0, 3, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			q := queueWithSlowLeader(t, 100*ms, many(9))
			require.Equal(t, c.want, q.work(len(c.want), c.jobTime))
		})
	}
}

func TestPickerKeepsASeparateRotationForSlowPartitions(t *testing.T) {
	const delay = 100 * ms
	keyed := func(keys int) fakePartition { return fakePartition{keys: keys}.with(protocol.LaneNormal, many(9)) }
	quick := func(keys int) fakePartition { return keyed(keys).ledBy(1, 0) }
	late := func(keys int) fakePartition { return keyed(keys).ledBy(2, delay) }
	for name, c := range map[string]struct {
		partitions []fakePartition
		fair       bool
		want       []int // every second receive is a probe, beginning with the first
	}{
		"a slow partition does not restart the round of the others": {
			partitions: []fakePartition{late(1), quick(2), quick(1)}, fair: true,
			want: []int{0, 1, 0, 1, 0, 2, 0, 1},
		},
		"a quick partition does not restart the round of the slow ones": {
			partitions: []fakePartition{quick(1), late(2), late(1)}, fair: true,
			want: []int{1, 0, 1, 0, 2, 0, 1, 0},
		},
		"a slow partition does not use up the share of a lane in the others": {
			partitions: []fakePartition{late(1), quick(1), fakePartition{}.with(protocol.LaneHigh, many(9)).ledBy(1, 0)},
			want:       []int{0, 2, 0, 1, 0, 2, 0, 2, 0, 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newFakeQueue(t, c.partitions...)
			q.fair = c.fair
			q.shared.leaders.took[2] = jobwire.AnswerTimes{Last: delay, Previous: delay}
			require.Equal(t, c.want, q.work(len(c.want), time.Minute))
		})
	}
}

func TestPickerProbesAreRareWhileTheyFindNothing(t *testing.T) {
	q := queueWithSlowLeader(t, 100*ms, "")
	probe := q.receive(Request{Max: 1})
	require.Equal(t, "1 from 0", probe.leasing())
	require.Equal(t, emptyProbePause*probe.took, q.shared.leaders.nextProbe.Sub(q.now))
}

func TestPickerProbesTakeHalfOfConcurrentReceives(t *testing.T) {
	q := queueWithSlowLeader(t, 100*ms, many(9))
	q.receive(Request{Max: 1})
	var receives []*fakeReceive
	for range 6 {
		receives = append(receives, q.start(Request{Max: 1}))
	}
	q.finish()
	quick := slices.DeleteFunc(receives, func(r *fakeReceive) bool { return r.from[0] != 0 })
	require.Len(t, quick, 3)
}

func TestPickerAbortEndsItsProbe(t *testing.T) {
	q := queueWithSlowLeader(t, 100*ms, "m")
	p := &q.start(Request{Max: 1}).picker
	p.state = starting
	require.True(t, p.next(q.now, 1).deactivate)
	require.Equal(t, 1, q.shared.leaders.probes)
	p.abort(q.now)
	require.Zero(t, q.shared.leaders.probes)
}

func TestPickerThatLosesASuspectAfterItsPauseRetries(t *testing.T) {
	q := newFakeQueue(t, holding("sss"))
	first, second, third := q.start(Request{Max: 1}), q.start(Request{Max: 1}), q.start(Request{Max: 1})
	q.finish()
	require.Equal(t, "1 from 0, suspect from 0", first.leasing())
	require.Equal(t, "1 from 0, pause, suspect from 0", second.leasing())
	require.Equal(t, "1 from 0, pause, retry", third.leasing())
}

func TestPickerSharedTurns(t *testing.T) {
	for name, c := range map[string]struct {
		backlog, max int
		want         []int // the partitions of four concurrent receives
	}{
		"concurrent receives join a turn":      {backlog: 200, max: 1, want: []int{1, 1, 1, 1}},
		"a turn has a limited size":            {backlog: 200, max: sharedMessages / 2, want: []int{1, 1, 2, 2}},
		"a turn without a backlog is not open": {backlog: sharedMessages - 1, max: 1, want: []int{1, 2, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			q := newFakeQueue(t, slices.Repeat([]fakePartition{holding(many(c.backlog))}, 3)...)
			q.receive(Request{Max: 1})
			q.now = q.now.Add(sharedTime)
			var receives []*fakeReceive
			for range c.want {
				receives = append(receives, q.start(Request{Max: c.max}))
			}
			q.finish()
			for i, r := range receives {
				require.Equal(t, c.want[i], r.from[0], "receive %d", i)
			}
		})
	}
}

// randomQueue returns a queue with up to three leaders of different speeds. messages fills one lane.
func randomQueue(t *testing.T, random *rand.Rand, messages func() string) *fakeQueue {
	delays := []time.Duration{0, ms, 20 * ms, 100 * ms, time.Second, 3 * time.Second}
	random.Shuffle(len(delays), func(i, j int) { delays[i], delays[j] = delays[j], delays[i] })
	leaders := 1 + random.IntN(3)
	q := newFakeQueue(t, make([]fakePartition, 1+random.IntN(14))...)
	q.strict, q.fair = random.IntN(4) == 0, random.IntN(4) == 0
	for i := range q.partitions {
		leader := random.IntN(leaders)
		q.partitions[i] = fakePartition{keys: 1 + random.IntN(3)}.ledBy(leaderID(1+leader), delays[leader])
		for l := range protocol.Lanes {
			q.partitions[i].lanes[l] = messages()
		}
	}
	if random.IntN(2) == 0 {
		q.fillCache()
	}
	return q
}

func forEachSeed(t *testing.T, seeds uint64, test func(t *testing.T, random *rand.Rand)) {
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

// fakeQueue also checks that each receive ends, asks for no more than its worker wants, has one request at a time in
// each partition, and keeps suspects apart.
func TestPickersDeliverEveryMessageOfARandomQueue(t *testing.T) {
	forEachSeed(t, 100, func(t *testing.T, random *rand.Rand) {
		left := 0
		q := randomQueue(t, random, func() (messages string) {
			for range random.IntN(8) - 3 {
				messages += string("mmmmmmls"[random.IntN(8)])
				left++
			}
			return messages
		})
		if random.IntN(4) == 0 {
			q.partitions = append(q.partitions, fakePartition{down: true, delay: 10 * time.Second})
		}
		for round := 0; left > 0; round++ {
			require.Less(t, round, 500, "%d messages are left", left)
			delete(q.cache, random.IntN(4*len(q.partitions)))
			var receives []*fakeReceive
			for range 1 + random.IntN(4) {
				in := Request{Max: 1 + random.IntN(6), Wait: time.Duration(random.IntN(2)) * time.Second, SkipSlowLeaders: random.IntN(4) == 0}
				receives = append(receives, q.start(in))
			}
			q.finish()
			for _, r := range receives {
				left -= len(r.messages)
				if strings.ContainsAny(r.messages, "ls") {
					require.Len(t, r.messages, 1, "a last attempt comes alone: %v", r.trace)
				}
			}
		}
		require.Zero(t, left)
	})
}

func TestNoPartitionOfARandomQueueStarves(t *testing.T) {
	forEachSeed(t, 50, func(t *testing.T, random *rand.Rand) {
		q := randomQueue(t, random, func() string { return "" })
		for i := range q.partitions {
			f := &q.partitions[i]
			f.delay = min(f.delay, 300*ms) // a probe gives up on a leader that needs more than probePatience
			f.lanes[protocol.LaneNormal] = many(10_000)
		}
		if q.cache != nil {
			q.fillCache()
		}
		served, in := map[int]bool{}, Request{Max: 1 + random.IntN(4), Wait: time.Second}
		jobTime := []time.Duration{10 * ms, 100 * ms, time.Second, time.Minute}[random.IntN(4)]
		for round := 0; len(served) < len(q.partitions); round++ {
			// A partition has up to 3 turns in a round, and the shortest jobs leave fewer than 100 receives between probes.
			require.Less(t, round, 3*100*len(q.partitions), "only these were served: %v", served)
			for _, partition := range q.receive(in).from {
				served[partition] = true
			}
			q.now = q.now.Add(jobTime)
		}
	})
}
