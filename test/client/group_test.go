package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

func TestGroupMemberResumesAtTheCommitAndCommitsFinishedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		require.NotZero(t, conn.joined.Member)
		require.Equal(t, []string{"t"}, conn.joined.Topics)
		conn.tell(assigned(start(0, 3, 1), start(1, 7, protocol.NoStop)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:3 1")
		conn.until("subscribe t/1:7 start")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b"), clienttest.Stored(2, "c"))
		b, text := m.next()
		require.Equal(t, "t/0:3 [1,3)", text)
		m.do(func(b *client.GroupBatch) bool { return values(b) == "0@1=b 0@2=c" })
		conn.until("commit t/0:3@3")
		conn.Deliver(conn.subs["t/1"], 0, 4, clienttest.Stored(0, "x"))
		_, text = m.next()
		require.Equal(t, "t/1:7 [0,1)", text)
		m.do(func(b *client.GroupBatch) bool { values(b); return false })
		conn.until("unsubscribe")
		conn.until("unsubscribe")
		m.told("revoking t[0 1]")
		conn.until("leave")
		require.NotContains(t, conn.asked, "commit t/1:7@1", "a loop that breaks off has not finished its batch")
		var e *client.CommitError
		require.ErrorAs(t, b.Commit(within(t)), &e)
		require.ErrorIs(t, e, client.ErrFenced, "the partition was given up with the group")
	})
}

func TestGroupCancellationFinishesCommitsAndLeaves(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		p := assigned(start(0, 1, 0))
		p.HeartbeatMillis, p.SessionMillis = 5, 60_000
		conn.tell(p)
		conn.until("subscribe t/0:1 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b"))
		m.next()
		conn.silent[protocol.OpCommit] = true
		m.cancel()
		m.done()
		conn.until("commit t/0:1@2")
		conn.until("unsubscribe")
		for seen := len(conn.beats); len(conn.beats) < seen+2; { // it goes on meanwhile
			conn.read()
		}
		require.NotContains(t, conn.asked, "leave", "the commit is not answered")
		conn.Reply(conn.held[0], &protocol.SettleReply{})
		conn.until("leave")
		require.ErrorIs(t, m.fails(), context.Canceled)
		conn.AwaitEnd()
	})
}

func TestGroupRevokedPartitionIsReleasedWhenItsBatchIsFinishedAndCommitted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0), start(1, 1, 0)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:1 0")
		conn.until("subscribe t/1:1 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b", "c"))
		b, _ := m.next()
		// The loop is at its first record when the partition is revoked: the batch ends with it.
		first, revoked, read := make(chan bool), make(chan bool), make(chan string, 1)
		m.do(func(b *client.GroupBatch) bool {
			var got []string
			for rec := range b.Records() {
				if got = append(got, string(rec.Value)); len(got) == 1 {
					first <- true
					<-revoked
				}
			}
			read <- strings.Join(got, "")
			return true
		})
		<-first
		require.True(t, b.Held())
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(3, "d"))
		conn.tell(&protocol.GroupPush{Revoke: heldAt(0, 1)})
		conn.until("unsubscribe")
		require.False(t, b.Held())
		require.Empty(t, m.hooks, "the batch is in the loop's hands")
		conn.silent[protocol.OpCommit] = true
		conn.Deliver(conn.subs["t/1"], 0, 4, clienttest.Stored(0, "x"))
		revoked <- true
		require.Equal(t, "a", <-read)
		conn.until("commit t/0:1@1")
		m.told("revoking t[0]")
		conn.tell(assigned(start(2, 1, 0)))
		conn.until("subscribe t/2:1 0")
		require.NotContains(t, conn.asked, "released t/0:1", "its commit is not answered")
		_, text := m.next()
		require.Equal(t, "t/1:1 [0,1)", text, "the other one flows on, and nothing more comes of the revoked one")
		conn.silent[protocol.OpCommit] = false
		conn.Reply(conn.held[0], &protocol.SettleReply{})
		conn.until("released t/0:1")
		require.ErrorIs(t, m.g.Commit(within(t), "t", 0, 1), client.ErrFenced)
		m.done()
		conn.until("commit t/1:1@1")
		conn.tell(&protocol.GroupPush{Revoke: heldAt(0, 1)})
		conn.until("released t/0:1") // told again, said again
	})
}

func TestGroupAbandonsABatchThatIsNotFinishedInTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b", "c"))
		b, _ := m.next()
		conn.tell(&protocol.GroupPush{Revoke: heldAt(0, 1)})
		conn.until("unsubscribe")
		conn.tell(&protocol.GroupPush{Lost: heldAt(0, 1)})
		m.told("assigned t[0]")
		m.told("lost t[0]")
		err := b.Commit(within(t))
		require.ErrorIs(t, err, client.ErrFenced)
		require.ErrorIs(t, err, protocol.Fenced)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		m.done()
		conn.tell(assigned(start(0, 3, 0)))
		conn.until("subscribe t/0:3 0")
		require.NotContains(t, strings.Join(conn.asked, ";"), "commit")
	})
}

func TestGroupLostPartitionIsDroppedAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t), client.ManualCommit())
		conn.tell(assigned(start(0, 2, 0), start(1, 2, 0)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:2 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b"))
		b, _ := m.next()
		conn.tell(&protocol.GroupPush{Lost: heldAt(0, 1)}) // another epoch: it concerns nobody
		conn.tell(assigned(start(2, 1, 0)))
		m.told("assigned t[2]")
		require.True(t, b.Held())
		conn.tell(&protocol.GroupPush{Lost: heldAt(0, 2)})
		m.told("lost t[0]")
		require.ErrorIs(t, b.Commit(within(t)), client.ErrFenced)
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(2, "c"))
		// A push with all three lists: the partition is lost under one epoch and gained under the next.
		p := assigned(start(1, 3, 5))
		p.Lost = heldAt(1, 2)
		conn.tell(p)
		m.told("lost t[1]")
		m.told("assigned t[1]")
		conn.until("subscribe t/1:3 5")
		m.done()
		conn.Deliver(conn.subs["t/1"], 0, 9, clienttest.Stored(5, "x"))
		_, text := m.next()
		require.Equal(t, "t/1:3 [5,6)", text, "what came of the lost one is never seen")
		m.done()
	})
}

func TestGroupRepeatedAssignmentChangesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 2, 0)))
		m.told("assigned t[0]")
		conn.until("subscribe t/0:2 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"))
		b, _ := m.next()
		conn.tell(assigned(start(0, 2, 0), start(1, 1, 0)))
		m.told("assigned t[1]")
		conn.until("subscribe t/1:1 0")
		require.True(t, b.Held())
		require.NotContains(t, conn.asked, "subscribe t/0:2 0")
		m.done()
		conn.until("commit t/0:2@1")
	})
}

func TestGroupFencedCommitDropsThePartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 2, 0), start(1, 2, 0)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:2 0")
		conn.until("subscribe t/1:2 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"))
		b, _ := m.next()
		conn.items["t/0:2@1"] = protocol.Fenced
		failed := during(t, func() error { return b.Commit(within(t)) })
		conn.until("commit t/0:2@1")
		require.ErrorIs(t, failed(), client.ErrFenced)
		m.told("lost t[0]")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(1, "b"))
		conn.Deliver(conn.subs["t/1"], 0, 4, clienttest.Stored(0, "x"))
		m.done()
		_, text := m.next()
		require.Equal(t, "t/1:2 [0,1)", text)
		conn.items["t/1:2@9"] = protocol.OffsetOutOfRange
		failed = during(t, func() error { return m.g.Commit(within(t), "t", 1, 9) })
		conn.until("commit t/1:2@9")
		err := failed()
		require.ErrorIs(t, err, protocol.OffsetOutOfRange)
		require.NotErrorIs(t, err, client.ErrFenced)
		m.done()
		conn.until("commit t/1:2@1") // one that was refused for another reason does not end the ownership
	})
}

func TestGroupSubscriptionThatEndsFencedDropsThePartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 2, 0)))
		m.told("assigned t[0]")
		conn.silent[protocol.OpGroupSubscribe] = true
		conn.until("subscribe t/0:2 0")
		sub := conn.held[0]
		conn.Reply(sub, &protocol.SubscribeReply{Stop: protocol.NoStop})
		conn.Refuse(sub, &protocol.Error{Code: protocol.Fenced, Epoch: 3})
		m.told("lost t[0]")
	})
}

func TestGroupMemberRejoinsWithItsPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m := enter(t, s)
		id := conn.joined.Member
		conn.tell(assigned(start(0, 1, 0), start(1, 4, 0)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:1 0")
		conn.until("subscribe t/1:4 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"))
		m.next()
		conn.silent[protocol.OpCommit] = true
		m.done()
		conn.until("commit t/0:1@1")
		conn.Drop()
		again := newTeller(t, s.Greet())
		again.until("join t/0:1 t/1:4")
		require.Equal(t, id, again.joined.Member, "the member keeps its number")
		again.until("subscribe t/0:1 1") // at once, before the JOIN is answered
		again.until("subscribe t/1:4 0")
		again.until("commit t/0:1@1") // whose answer was lost
		again.Deliver(again.subs["t/0"], 0, 4, clienttest.Stored(0, "a", "b"))
		_, text := m.next()
		require.Equal(t, "t/0:1 [1,2)", text, "without a gap, without a repetition")
		m.done()
		again.until("commit t/0:1@2")
		require.Empty(t, m.hooks, "nothing changed hands")
		again.tell(&protocol.GroupPush{})
		p := &protocol.GroupPush{Lost: heldAt(1, 4)}
		again.tell(p)
		m.told("lost t[1]")
		again.GoAway(protocol.ShuttingDown, time.Second)
		again.ExpectEnd()
		third := newTeller(t, s.Greet())
		third.until("join t/0:1")
		m.cancel()
		third.until("leave")
	})
}

func TestGroupExpelledMemberJoinsAgainOnTheSameConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		m.told("assigned t[0]")
		conn.until("subscribe t/0:1 0")
		old := conn.join
		conn.Refuse(old, &protocol.Error{Code: protocol.Fenced, Detail: "silent"})
		conn.until("join t/0:1")
		conn.Reply(old, assigned(start(5, 9, 0))) // of a JOIN that is not the newest one
		conn.Refuse(old, &protocol.Error{Code: protocol.Exists})
		conn.tell(&protocol.GroupPush{})
		p := assigned(start(1, 2, 0))
		p.Lost = heldAt(0, 1)
		conn.tell(p)
		m.told("lost t[0]")
		m.told("assigned t[1]")
	})
}

func TestGroupInstanceNameInUseEndsTheLoop(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t), client.Instance("one"))
		require.Equal(t, "one", conn.joined.Instance)
		require.Equal(t, protocol.GroupPatient, conn.joined.Flags)
		conn.Refuse(conn.join, &protocol.Error{Code: protocol.Exists, Detail: "instance one"})
		require.ErrorIs(t, m.fails(), protocol.Exists)
		_, more := <-m.errs
		require.False(t, more)
	})
}

func TestGroupHeartbeatsListOwnedPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		p := assigned(start(0, 1, 0))
		p.HeartbeatMillis, p.SessionMillis = 5, 60_000
		conn.tell(p)
		for n := 0; n < 3; {
			conn.read()
			n = len(conn.beats)
		}
		last := conn.beats[len(conn.beats)-1]
		require.Equal(t, protocol.GroupHeartbeat{Member: conn.joined.Member, Sequence: 1, Told: true, Held: heldAt(0, 1)}, last)
		m.told("assigned t[0]")
		conn.tell(&protocol.GroupPush{Revoke: heldAt(0, 1), HeartbeatMillis: 5, SessionMillis: 60_000})
		conn.until("released t/0:1")
		seen := len(conn.beats)
		for len(conn.beats) == seen {
			conn.read()
		}
		last = conn.beats[len(conn.beats)-1]
		require.Equal(t, protocol.GroupHeartbeat{Member: conn.joined.Member, Sequence: 2, Told: true}, last, "what is released is not held")
	})
}

func TestGroupMemberReconnectsAfterUnansweredHeartbeats(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, _ := enter(t, s)
		p := assigned(start(0, 1, 0))
		p.HeartbeatMillis, p.SessionMillis = 5, 20
		conn.silent[protocol.OpGroupHeartbeat] = true
		conn.tell(p)
		conn.AwaitEnd()
		again := newTeller(t, s.Greet())
		again.until("join t/0:1")
	})
}

func TestGroupInitialPositionIsCommittedBeforeAnythingIsRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t), client.InitialPosition(protocol.End), client.ManualCommit())
		conn.tell(assigned(start(0, 1, protocol.NoStop), start(1, 1, 7)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:1 end")
		conn.until("subscribe t/1:1 7")
		conn.until("commit t/0:1@100")
	})
}

func TestGroupCommitsAreBatchedWhileOthersAreInFlight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		conn.silent[protocol.OpCommit] = true
		for i := range uint64(10) {
			conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(i, "a"))
			m.next()
			m.done()
		}
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(10, "a"))
		m.next() // the one before it is finished
		for i := range 4 {
			conn.until(fmt.Sprintf("commit t/0:1@%d", i+1))
		}
		conn.silent[protocol.OpCommit] = false
		for _, r := range conn.held {
			conn.Reply(r, &protocol.SettleReply{})
		}
		conn.until("commit t/0:1@10")
		require.Empty(t, conn.asked, "what came meanwhile is one commit")
	})
}

func TestGroupCommitIsRetriedAfterATransientRefusal(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		conn.items["t/0:1@1"] = protocol.NoSpace
		conn.refuse["commit t/0:1@1"] = nil
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"))
		b, _ := m.next()
		done := during(t, func() error { return b.Commit(within(t)) })
		conn.until("commit t/0:1@1")
		conn.until("commit t/0:1@1")
		require.NoError(t, done())
	})
}

func TestGroupRefetchesDamagedRecordsOnceAndThenReportsThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		bad := clienttest.Stored(1, "b", "c")
		bad[len(bad)-40] ^= 1
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"), bad, clienttest.Stored(3, "d"))
		_, text := m.next()
		require.Equal(t, "t/0:1 [0,1)", text)
		m.done()
		conn.until("subscribe t/0:1 1")
		conn.Deliver(conn.subs["t/0"], 0, 4, bad, clienttest.Stored(3, "d"))
		var damage *client.CorruptError
		require.ErrorAs(t, m.fails(), &damage)
		require.Equal(t, [2]uint64{1, 3}, [2]uint64{damage.From, damage.To})
		conn.until("subscribe t/0:1 3")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(3, "d"))
		_, text = m.next()
		require.Equal(t, "t/0:1 [3,4)", text)
		m.done()
		conn.until("commit t/0:1@4")
	})
}

func TestGroupMissingRecordsAreDamageUnlessTheyWereCompacted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		conn.Deliver(conn.subs["t/0"], protocol.DeliverGaps, 9, clienttest.Stored(2, "c"), clienttest.Stored(5, "f"))
		_, text := m.next()
		require.Equal(t, "t/0:1 [0,6)", text)
		m.done()
		conn.until("commit t/0:1@6")
		conn.Deliver(conn.subs["t/0"], 0, 9, clienttest.Stored(6, "g"), clienttest.Stored(8, "i"))
		_, text = m.next()
		require.Equal(t, "t/0:1 [6,7)", text)
		m.done()
		conn.until("subscribe t/0:1 7")
		conn.Deliver(conn.subs["t/0"], 0, 9, clienttest.Stored(8, "i"))
		var damage *client.CorruptError
		require.ErrorAs(t, m.fails(), &damage)
		require.Equal(t, [2]uint64{7, 8}, [2]uint64{damage.From, damage.To})
		conn.until("subscribe t/0:1 8")
		conn.Deliver(conn.subs["t/0"], 0, 9, clienttest.Stored(8, "i"))
		_, text = m.next()
		require.Equal(t, "t/0:1 [8,9)", text)
		m.done()
	})
}

func TestGroupReportsAndSkipsRecordsRemovedByRetention(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.refuse["subscribe t/0:1 2"] = &protocol.Error{Code: protocol.OffsetOutOfRange, Actual: 2, From: 50, To: 60}
		conn.tell(assigned(start(0, 1, 2)))
		conn.until("subscribe t/0:1 2")
		var removed *client.RemovedError
		require.ErrorAs(t, m.fails(), &removed)
		require.Equal(t, [2]uint64{2, 50}, [2]uint64{removed.From, removed.To})
		require.False(t, removed.Lost)
		conn.until("subscribe t/0:1 50")
	})
}

func TestGroupNamesAndOptionsAreChecked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, c := dial(t, listenScript(t))
		for _, f := range []func() error{
			func() error { _, err := c.JoinGroup("", []string{"t"}); return err },
			func() error { _, err := c.JoinGroup("g", nil); return err },
			func() error { _, err := c.JoinGroup("g", []string{"a b"}); return err },
			func() error { _, err := c.JoinGroup("g", []string{"t"}, client.GroupCredit(1)); return err },
			func() error { _, err := c.JoinGroup("g", []string{"t"}, client.MaxHold(-1)); return err },
			func() error { _, err := c.JoinGroup("g", []string{"t"}, client.SessionTimeout(0)); return err },
			func() error {
				_, err := c.JoinGroup("g", []string{"t"}, client.SessionTimeout(31*time.Minute))
				return err
			},
			func() error {
				_, err := c.JoinGroup("g", []string{"t"}, client.Instance(strings.Repeat("i", 201)))
				return err
			},
		} {
			var e *protocol.Error
			require.True(t, errors.As(f(), &e))
		}
	})
}

func TestAMemberTellsTheCoordinatorWhetherItSkipsMessages(t *testing.T) {
	for from, skips := range map[protocol.Position]bool{protocol.Start: false, protocol.End: true} {
		testenv.Run(t, func(t *testing.T) {
			conn, _ := enter(t, listenScript(t), client.InitialPosition(from))
			details, err := kafkawire.GroupDetailsOf(&conn.joined)
			require.NoError(t, err)
			require.Equal(t, skips, details.Skips)
		})
	}
}
