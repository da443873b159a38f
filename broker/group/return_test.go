package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// However many processes had an instance: the newest one that is alive keeps it.
func TestAnInstanceStaysItsNewestProcess(t *testing.T) {
	g := New("g", DefaultConfig())
	grow(t, g, 0, "t", 1)
	const processes = maxPrevious + 3
	for id := uint64(1); id <= processes; id++ {
		_, err := g.Join(int64(id)*ms, Join{Member: id, Connection: id, Instance: "i", Topics: []string{"t"}})
		require.NoError(t, err)
	}
	back := func(id uint64, returns bool) error {
		_, err := g.Join(100*ms, Join{Member: id, Connection: id + 1000, Instance: "i", Topics: []string{"t"}, Returns: returns})
		return err
	}
	for id := uint64(1); id < processes; id++ {
		require.Equal(t, protocol.Exists, code(t, back(id, true)), "process %d returns", id)
	}
	for id := uint64(processes - maxPrevious); id < processes; id++ {
		require.Equal(t, protocol.Exists, code(t, back(id, false)), "process %d is remembered", id)
	}
	require.NoError(t, back(processes, true), "it is its own")
	g.Disconnected(200*ms, processes, processes+1000)
	require.NoError(t, back(2, true), "the newest one is not there: another may go on")
	require.Equal(t, protocol.Exists, code(t, back(processes, true)))
}

// A member that returns has the topics that are left, and the others when they are made again.
func TestAMemberThatReturnsWaitsForTopicsThatAreGone(t *testing.T) {
	g := New("g", DefaultConfig())
	now := int64(0)
	grow(t, g, now, "t", 1)
	grow(t, g, now, "u", 1)
	join(t, g, now, 1, 1, "t", "u")
	now, _ = still(g, now)
	require.Equal(t, 2, g.member(1).holds)
	grow(t, g, now, "u", 0)
	require.Equal(t, 1, g.member(1).holds)
	g.Disconnected(now, 1, 1)
	_, err := g.Join(now, Join{Member: 1, Connection: 2, Topics: []string{"t", "u"}})
	require.Equal(t, protocol.UnknownTopic, code(t, err), "one that begins is refused")
	events, err := g.Join(now, Join{Member: 1, Connection: 2, Topics: []string{"t", "u"}, Returns: true, Held: []Grant{{Partition{"t", 0}, 1}}})
	require.NoError(t, err)
	durable(g, now, events)
	require.Equal(t, 1, g.member(1).holds)
	now += 1000 * ms
	_, err = g.Heartbeat(now, Heartbeat{Member: 1, Connection: 2})
	require.NoError(t, err)
	grow(t, g, now, "u", 2)
	_, _ = still(g, now)
	require.Equal(t, 3, g.member(1).holds)
}

// The OWNER record of a member does not say whether it is patient, so its partitions wait until it has said so.
func TestRestoredMemberKeepsRevokedPartitionsUntilItReturns(t *testing.T) {
	for _, c := range []struct {
		instance string
		patient  bool
	}{{"i", true}, {"i", false}, {"", true}, {"", false}} {
		g := New("g", DefaultConfig())
		_, err := g.Topic(0, "t", 2, []Owner{{1, 1, c.instance}, {1, 1, c.instance}})
		require.NoError(t, err)
		join(t, g, 0, 2, 2, "t")
		run := func(from, to int64) {
			for now := from; now < to; now += 100 * ms {
				g.Tick(now)
			}
		}
		run(0, 3000*ms)
		require.Zero(t, g.Counts().Forced)
		_, err = g.Join(3000*ms, Join{Member: 1, Connection: 1, Instance: c.instance, Topics: []string{"t"},
			Returns: true, Patient: c.patient, Held: []Grant{{Partition{"t", 0}, 1}, {Partition{"t", 1}, 1}}})
		require.NoError(t, err)
		run(3000*ms, 4000*ms)
		require.Equal(t, c.patient, g.Counts().Forced == 0)
	}
}
