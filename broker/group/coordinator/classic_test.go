package coordinator

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestMemoryOfAllClassicGroupsIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		w := &world{b, New(b, nil)}
		defer func() { require.NoError(t, w.close()) }()
		ask := func(verb kafkawire.Verb, group string) kafkawire.Outcome {
			r, err := w.execute(t.Context(), group, &kafkawire.GroupCall{Verb: verb, Caller: kafkawire.Caller{Member: 1}, Assignments: map[uint64]kafkawire.MemberAssignment{1: {}},
				Joining: &kafkawire.Joining{Session: time.Minute, Protocols: []kafkawire.Protocol{{Name: "own"}}}}, nil)
			require.NoError(t, err)
			return r.Outcome
		}
		w.classicBytes.Add("", maxClassicBytes)
		require.NotEqual(t, kafkawire.Full, ask(kafkawire.Join, "last"))
		require.Equal(t, kafkawire.Full, ask(kafkawire.Join, "next"))
		require.Equal(t, kafkawire.Full, ask(kafkawire.Sync, "last"))
		require.Equal(t, kafkawire.OK, ask(kafkawire.Remove, "last"))
		require.Zero(t, w.classicBytes.Room("", maxClassicBytes))
	})
}

func TestOneUserCannotFillTheBoundsOfClassicGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		w := &world{b, New(b, nil)}
		defer func() { require.NoError(t, w.close()) }()
		const join = `{"verb":"join","member":1,"joining":{"protocols":[{"name":"own"}],"session":60000000000}}`
		const assign = `{"verb":"sync","member":1,"generation":1,"shares":{"1":{"assignment":"AAAA"}}}`
		full := func(user, group, request string) bool {
			reply, err := w.Call(t.Context(), protocol.OpGroupCall, user, group, []byte(request), nil)
			require.NoError(t, err)
			synctest.Wait() // a group whose last member has left returns its memory afterwards
			return string(reply) == `{"outcome":"full"}`
		}
		w.classicMembers.Add("many", meta.MaxRosterMembers/2-1)
		require.False(t, full("many", "a", join))
		require.True(t, full("many", "b", join))
		require.False(t, full("many", "a", `{"verb":"remove","member":1}`))
		require.False(t, full("many", "b", join))

		require.False(t, full("large", "c", join))
		require.False(t, full("large", "c", `{"verb":"await_join","member":1}`))
		w.classicBytes.Add("large", w.classicBytes.Room("large", maxClassicBytes))
		require.False(t, full("large", "c", assign))
		require.Equal(t, -3, w.classicBytes.Room("large", maxClassicBytes))
		require.True(t, full("large", "c", assign))
		require.True(t, full("large", "d", join))

		w.perUser.Add("founder", w.perUser.Room("founder", maxCoordinators)-1)
		require.False(t, full("founder", "f", join))
		require.True(t, full("founder", "g", join))
		native := &protocol.GroupJoin{Flags: protocol.GroupReturns, Member: 1, Topics: []string{"t"}}
		_, _, err = w.Join("g", native, MemberOptions{User: "founder"})
		require.ErrorIs(t, err, protocol.Quota)
		require.False(t, full("founder", "f", `{"verb":"remove","member":1}`))
		require.False(t, full("founder", "g", join))

		require.False(t, full("other", "e", join))
		require.False(t, full("other", "e", assign))
	})
}

func TestARemovalIsAnsweredWhenItsRosterIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slowDisk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && strings.Contains(op.Name, meta.RostersFile) {
				time.Sleep(10 * time.Millisecond)
			}
			return nil
		})
		b, err := broker.Open(broker.Options{FS: slowDisk, Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		w := &world{b, New(b, nil)}
		defer func() { require.NoError(t, w.close()) }()
		ask := func(verb kafkawire.Verb, more bool) {
			own := []kafkawire.Protocol{{Name: "own"}}
			joining := kafkawire.Joining{Session: time.Minute, Rebalance: time.Minute, Protocols: own}
			q := kafkawire.GroupCall{Verb: verb, Caller: kafkawire.Caller{Member: 1}, Joining: &joining, More: more}
			_, err := w.execute(t.Context(), "g", &q, nil)
			require.NoError(t, err)
		}
		join := func() {
			ask(kafkawire.Join, false)
			time.Sleep(time.Second)
			require.Len(t, w.rosters.Roster("g").Members, 1)
		}
		join()
		ask(kafkawire.Remove, false)
		require.Empty(t, w.rosters.Roster("g").Members)

		join()
		ask(kafkawire.Remove, true)
		require.Len(t, w.rosters.Roster("g").Members, 1, "only the last of several removals waits")
		ask(kafkawire.Remove, false) // it waits although its member is unknown
		require.Empty(t, w.rosters.Roster("g").Members)
	})
}
