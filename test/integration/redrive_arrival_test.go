package integration

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// addQueue gives topic a another queue, which take and drain know by its name.
func (s flowSite) addQueue(name string, options ...client.QueueOption) {
	s.queues[name] = ensuredQueue(s.T, s.cl, "a", name, append(options, client.DeadLetters("dead"), client.Prefetch(1))...)
}

// redriveDuring makes a change after the client has checked the letters, just before it sends the first copy.
func (s flowSite) redriveDuring(o client.RedriveOptions, change func()) (client.RedriveStats, error) {
	testenv.Sleep(time.Second)
	once := sync.OnceFunc(change)
	o.Confirm = func(*client.Record) (bool, error) {
		once()
		return true, nil
	}
	return s.cl.Redrive(s.Context(), "dead", o)
}

func (s flowSite) waitingLetters() uint64 {
	info, err := s.cl.DescribeSubscription(s.Context(), "dead", client.DeadLetterSubscription)
	require.NoError(s, err)
	return info.Counts.Ready
}

// forEachRedrive runs a test for some redrives, each with and without transactions, standalone and in a cluster.
func forEachRedrive(t *testing.T, kinds []client.RedriveOptions, test func(s flowSite, o client.RedriveOptions)) {
	for _, o := range kinds {
		for _, o.Atomic = range []bool{false, true} {
			for _, nodes := range soak.Layouts(1, 3) {
				t.Run(fmt.Sprintf("into=%s,atomic=%t,nodes=%d", o.Into, o.Atomic, nodes), func(t *testing.T) {
					onFlowSite(t, nodes, client.Match("type=a"), func(s flowSite) { test(s, o) })
				})
			}
		}
	}
}

// Guarantee: a redrive loses no letter, and reaches only the queue that failed.
func TestTheBrokerRefusesARedriveThatTheFilterExcludes(t *testing.T) {
	forEachRedrive(t, []client.RedriveOptions{{}, {Into: "a"}}, func(s flowSite, o client.RedriveOptions) {
		s.addQueue("unrelated", client.Match("type=x"))
		s.addQueue("related", client.Match("type=a"))
		s.enqueue("a", event("a"))
		s.take("a", "a", dying)
		s.take("related", "a", succeeding)
		stats, err := s.redriveDuring(o, func() { s.queues["a"] = ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=b")) })
		require.ErrorContains(s, err, "the filter of queue q of a excludes a redriven job")
		require.EqualValues(s, 1, stats.Failed)
		require.Empty(s, s.drain("a"))

		s.queues["a"] = ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=a"))
		stats, err = s.cl.Redrive(s.Context(), "dead", o)
		require.NoError(s, err)
		require.EqualValues(s, 1, stats.Redriven)
		require.Equal(s, []string{"a"}, s.drain("a"))
		require.Equal(s, o.Into != "", len(s.drain("related")) == 1, "only a redrive into the topic reaches other queues")
		require.Empty(s, s.drain("unrelated"))
	})
}

// Guarantee: a redrive loses no letter, and reaches only the queue that failed.
func TestALetterStaysIfItsQueueIsRemovedMeanwhile(t *testing.T) {
	forEachRedrive(t, []client.RedriveOptions{{}}, func(s flowSite, o client.RedriveOptions) {
		s.addQueue("other", client.Match("type=x"))
		for _, kind := range []string{"a", "x", "a", "x"} {
			s.enqueue("a", event(kind))
			s.take(map[string]string{"a": "a", "x": "other"}[kind], kind, dying)
		}
		stats, err := s.redriveDuring(o, func() { require.NoError(s, s.cl.DeleteSubscription(s.Context(), "a", "q")) })
		require.ErrorContains(s, err, "millrace queues create a q")
		require.Equal(s, [2]uint64{2, 2}, [2]uint64{stats.Redriven, stats.Failed})
		require.Equal(s, []string{"x", "x"}, s.drain("other"))
		require.EqualValues(s, 2, s.waitingLetters())
	})
}

func TestARedriveFindsItsQueueInARecreatedTopic(t *testing.T) {
	forEachRedrive(t, []client.RedriveOptions{{}}, func(s flowSite, o client.RedriveOptions) {
		s.enqueue("a", event("a"))
		s.take("a", "a", dying)
		_, err := s.redriveDuring(o, func() {
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "a"))
			_, err := s.cl.EnsureTopic(s.Context(), "a")
			require.NoError(s, err)
			s.addQueue("first") // on a standalone broker, it has the generation that q had
			s.addQueue("q")
		})
		require.NoError(s, err)
		require.Empty(s, s.drain("first"))
		require.Equal(s, []string{"a"}, s.drain("q"))
	})
}

func TestARedrivenStepArrivesIfOnlyAnotherQueueRemembersIt(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.addQueue("other")
		s.enqueue("b", client.Message{Value: []byte("first")})
		s.take("b", "first", continuing(stepIn("a", "step", 0)))
		s.take("a", "step", dying)
		s.take("other", "step", dying)
		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "a", "q"))
		s.addQueue("q", client.Match("type=none"))
		stats, err := s.redriveDuring(client.RedriveOptions{Filter: client.FailedBy("q")}, func() {})
		require.NoError(s, err)
		require.EqualValues(s, 1, stats.Redriven)
		require.Equal(s, []string{"step"}, s.drain("q"))
	})
}

func TestTheCopiesOfAKeyKeepTheirOrderAcrossQueues(t *testing.T) {
	onFlowSite(t, 3, client.Match("type=a*"), func(s flowSite) {
		s.addQueue("other", client.Match("type=x*"))
		kinds := []string{"a1", "x1", "a2", "x2", "x3", "a3"}
		for _, kind := range kinds {
			s.enqueue("a", event(kind))
			s.take(map[byte]string{'a': "a", 'x': "other"}[kind[0]], kind, dying)
		}
		_, err := s.redriveDuring(client.RedriveOptions{Into: "a"}, func() {})
		require.NoError(s, err)
		s.addQueue("all")
		require.Equal(s, kinds, s.drain("all")[len(kinds):])
	})
}

func TestARedrivenJobIsReplacedAlthoughItsOriginalWasFiltered(t *testing.T) {
	onFlowSite(t, 1, client.Match("type=old"), func(s flowSite) {
		s.addQueue("view", client.Latest(), client.Match("type=new"))
		s.enqueue("a", event("old"))
		s.take("a", "old", dying)
		s.enqueue("a", event("new"))
		s.take("view", "new", succeeding)
		s.addQueue("view", client.Latest(), client.Match("type=old,new"))
		_, err := s.redriveDuring(client.RedriveOptions{Into: "a"}, func() {})
		require.NoError(s, err)
		require.Empty(s, s.drain("view"))
		require.Equal(s, []string{"old"}, s.drain("a"))
	})
}

func TestAFilteredJobWithTheSameValueIsNotTheOriginal(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		s.addQueue("q", client.Latest(), client.Match("type=old,new"))
		s.enqueue("a", event("old"))
		s.take("q", "old", dying)
		s.enqueue("a", event("new"))
		s.take("q", "new", succeeding)
		unwanted := event("x")
		unwanted.Value = []byte("old")
		s.enqueue("a", unwanted)
		s.redriveAll()
		require.Empty(s, s.drain("q"))
	})
}

func TestAStepOfAnotherQueueReplacesNoRedrivenJob(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		s.addQueue("other", client.Match("type=x"))
		s.enqueue("a", version("v1"))
		s.take("a", "v1", dying)
		first := event("x")
		first.Key = []byte("unrelated")
		s.enqueue("a", first)
		s.take("a", "x", succeeding)
		s.take("other", "x", continuing(version("step")))
		s.redriveAll()
		require.Equal(s, []string{"v1"}, s.drain("a"))
	})
}

func TestAStepOfItsOwnQueueReplacesARedrivenJob(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		s.enqueue("a", version("v1"))
		s.take("a", "v1", dying)
		s.enqueue("a", client.Message{Key: []byte("unrelated"), Value: []byte("first")})
		s.take("a", "first", continuing(version("step")))
		s.take("a", "step", succeeding)
		s.redriveAll()
		require.Empty(s, s.drain("a"))
	})
}

func TestRequireMatchAcceptsACopyThatBypassesTheFilter(t *testing.T) {
	forEachRedrive(t, []client.RedriveOptions{{}}, func(s flowSite, o client.RedriveOptions) {
		s.enqueue("a", event("a"))
		s.take("a", "a", continuing(step("next")))
		s.take("a", "next", dying)
		_, err := s.cl.AlterTopic(s.Context(), "a", protocol.TopicSettings{{ID: protocol.SettingRequireMatch, Value: 1}})
		require.NoError(s, err)
		_, err = s.redriveDuring(o, func() {})
		require.NoError(s, err)
		require.Equal(s, []string{"next"}, s.drain("a"))
	})
}
