package client_test

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// freeze lets nothing pass in either direction until thaw is called.
func (l *line) freeze(t *testing.T) (thaw func()) {
	frozen := make(chan struct{})
	l.stall.Store(&frozen)
	thaw = func() {
		if l.stall.Swap(nil) != nil {
			close(frozen)
		}
	}
	t.Cleanup(thaw)
	return thaw
}

// blockedCalls is a handler that returns only when its context ends, and passes that context to the test.
type blockedCalls chan context.Context

func (calls blockedCalls) handle(ctx context.Context, _ []*client.Record) error {
	calls <- ctx
	<-ctx.Done()
	return ctx.Err()
}

// startSuccessor runs another member, and returns the cause of former as its first call has found it.
func startSuccessor(t *testing.T, c *client.Client, former context.Context, options ...client.GroupOption) <-chan error {
	causes := make(chan error, 100)
	startGroupWork(t, joinGroup(t, c, options...), func(context.Context, []*client.Record) error {
		causes <- context.Cause(former)
		return nil
	})
	return causes
}

// Guarantee: a partition has one handler at a time.
func TestGroupCallEndsBeforeItsPartitionMoves(t *testing.T) {
	cuts := map[string]func(*testing.T, *line){
		"silent": func(t *testing.T, l *line) { l.freeze(t) },
		"closed": func(_ *testing.T, l *line) { l.kill() },
	}
	for name, cut := range cuts {
		for _, session := range []time.Duration{time.Second, 6 * time.Second, time.Minute} {
			runSubtest(t, fmt.Sprint(name, " with a session of ", session), func(t *testing.T) {
				b := testenv.Start(t)
				c := b.Client()
				topicOf(t, c, 1)
				share(t, c, 1, 10)
				var link line
				calls := make(blockedCalls, 10)
				g := joinGroup(t, another(t, b.Addr(), client.Dialer(link.dial)), client.SessionTimeout(session))
				startGroupWork(t, g, calls.handle)
				former := <-calls
				testenv.Sleep(10 * time.Second)
				require.NoError(t, former.Err(), "heartbeats keep the call alive")
				cut(t, &link)
				cause := <-startSuccessor(t, c, former)
				require.ErrorIs(t, cause, client.ErrFenced)
				require.EqualError(t, cause, "client: the partition may move, because the broker has not answered the member's heartbeats in time")
				require.Empty(t, calls)
			})
		}
	}
}

func TestGroupCallEndsBeforeANewProcessGetsItsInstance(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 1)
		var link line
		calls := make(blockedCalls, 10)
		startGroupWork(t, joinGroup(t, another(t, b.Addr(), client.Dialer(link.dial)), client.Instance("a")), calls.handle)
		former := <-calls
		link.kill()
		require.ErrorIs(t, <-startSuccessor(t, c, former, client.Instance("a")), client.ErrFenced)
	})
}

func TestGroupInstanceThatHasStoppedKeepsItsPartitionsAndLeavesNoLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		first := startGroupWork(t, joinGroup(t, c, client.Instance("a")), acceptRecords)
		testenv.Sleep(time.Second)
		other := startGroupWork(t, joinGroup(t, c), acceptRecords)
		stopped := during(t, first.stop)
		testenv.Sleep(time.Second)
		share(t, c, 1, 1)
		next := startGroupWork(t, joinGroup(t, c, client.Instance("a")), acceptRecords)
		testenv.Sleep(time.Second)
		require.NoError(t, stopped())
		require.Equal(t, []int{1}, next.takeCalls())
		require.Empty(t, other.takeCalls())
	})
}

func TestGroupCallEndsBeforeASeekMovesItsPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 2)
		share(t, c, 2, 1)
		var link line
		calls := make(blockedCalls, 10)
		g := joinGroup(t, another(t, b.Addr(), client.Dialer(link.dial)))
		ctx, stop := context.WithCancel(t.Context())
		ended := during(t, func() error { return g.WorkMany(ctx, client.SetOptions{Size: 2, Wait: time.Minute}, calls.handle) })
		former := <-calls
		causes := startSuccessor(t, c, former)
		testenv.Sleep(time.Second) // one partition now waits for the call
		thaw := link.freeze(t)
		starts := []protocol.OffsetsItem{{Partition: 0, Position: protocol.Start}, {Partition: 1, Position: protocol.Start}}
		_, err := c.SeekGroup(t.Context(), "g", "t", starts, false)
		require.NoError(t, err)
		cause := <-causes
		stop()
		thaw()
		testenv.Sleep(time.Minute)
		require.NoError(t, ended())
		require.ErrorIs(t, cause, client.ErrFenced)
	})
}

func TestGroupBeginsNoCallForAPartitionThatItMayHaveLost(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 1000)
		var link line
		var moved, stale atomic.Bool
		assigned := func(string, []uint32) { moved.Store(false) }
		g := joinGroup(t, another(t, b.Addr(), client.Dialer(link.dial)), client.WithGroupHooks(client.GroupHooks{Assigned: assigned}))
		first := startGroupWork(t, g, func(_ context.Context, records []*client.Record) error {
			stale.CompareAndSwap(false, moved.Load())
			time.Sleep(time.Duration(len(records)) * time.Second)
			return nil
		})
		testenv.Sleep(3 * time.Second)
		thaw := link.freeze(t)
		startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			moved.Store(true)
			return nil
		})
		testenv.Sleep(30 * time.Second)
		require.True(t, moved.Load())
		thaw()
		testenv.Sleep(30 * time.Second)
		require.NoError(t, first.stop())
		require.False(t, stale.Load())
	})
}

func TestGroupCallOutlastsALostConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var link line
		c := another(t, b.Addr(), client.Dialer(link.dial))
		topicOf(t, c, 1)
		share(t, c, 1, 1)
		w := startGroupWork(t, joinGroup(t, c), func(ctx context.Context, _ []*client.Record) error {
			link.drop()
			time.Sleep(20 * time.Second)
			return ctx.Err()
		})
		testenv.Sleep(time.Minute)
		require.Equal(t, []int{1}, w.takeCalls())
		w.requireHandled(t, 1)
	})
}

func TestGroupCallEndsBeforeAForcedHandoff(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		share(t, c, 2, 1)
		calls := make(blockedCalls, 10)
		g := joinGroup(t, c, client.MaxHold(0))
		ctx, stop := context.WithCancel(t.Context())
		ended := during(t, func() error { return g.WorkMany(ctx, client.SetOptions{Size: 2, Wait: time.Minute}, calls.handle) })
		former := <-calls
		cause := <-startSuccessor(t, c, former)
		require.ErrorIs(t, cause, client.ErrFenced)
		require.ErrorContains(t, cause, "waited too long", "the member has ended it, and not the broker")
		stop()
		testenv.Sleep(time.Minute)
		require.NoError(t, ended())
	})
}

func TestGroupStopReleasesThePartitionsOfAHandlerThatIgnoresIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 1)
		ctx, stop := context.WithCancel(t.Context())
		unlocked := make(chan struct{})
		g := joinGroup(t, c)
		ended := during(t, func() error {
			return g.Work(ctx, func(context.Context, []*client.Record) error {
				stop()
				<-unlocked
				return nil
			})
		})
		<-ctx.Done()
		next := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(29 * time.Second)
		require.Empty(t, next.takeCalls())
		testenv.Sleep(2 * time.Second)
		calls := next.takeCalls()
		close(unlocked)
		require.NoError(t, ended())
		require.Equal(t, []int{1}, calls)
	})
}

func TestGroupBatchEndsWhileTheBrokerIsSilentAndThenContinues(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var late testenv.LateAnswers
		c := b.Client(client.Dialer(late.Dialer(b.Dial)))
		createFilled(t, c, 1, 4, "m")
		var offsets, ends []uint64
		for batch, err := range joinGroup(t, c, client.SessionTimeout(time.Minute)).Batches(t.Context()) {
			require.NoError(t, err)
			for rec := range batch.Records() {
				if offsets = append(offsets, rec.Offset); rec.Offset == 1 {
					late.Hold(20 * time.Second)
					time.Sleep(10 * time.Second)
				}
			}
			require.True(t, batch.Held(), "or the loop would discard records that do not come again")
			if ends = append(ends, batch.End()); len(offsets) >= 4 {
				break
			}
		}
		require.Equal(t, []uint64{0, 1, 2, 3}, offsets)
		require.Equal(t, []uint64{2, 4}, ends)
	})
}

func TestGroupGetsNoRecordBeforeItsInitialPositionIsStored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 3)
		b.Fail("COMMIT", 1_000_000, protocol.NoQuorum)
		w := startGroupWork(t, joinGroup(t, c, client.InitialPosition(protocol.End)), acceptRecords)
		testenv.Sleep(time.Second)
		share(t, c, 1, 2)
		testenv.Sleep(10 * time.Second)
		require.Empty(t, w.takeCalls())
		b.Fail("COMMIT", 0, protocol.NoQuorum)
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []int{2}, w.takeCalls())
	})
}

func TestGroupDiagnosisNamesAStuckCallAndItsProcess(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		diagnose := func() (a activity.GroupActivity) {
			require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpGroupActivity, "g", nil, &a))
			return a
		}
		p := producer(t, c)
		callFor := func(duration string) { require.NoError(t, p.Async(message(duration), nil)) }
		callFor("50s")
		startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
			took, err := time.ParseDuration(string(records[0].Value))
			time.Sleep(took)
			return err
		})
		testenv.Sleep(30 * time.Second)
		require.Empty(t, diagnose().Failing, "the handler's usual time is not known yet")
		testenv.Sleep(15 * time.Second)
		host, err := os.Hostname()
		require.NoError(t, err)
		stuck := diagnose()
		require.Equal(t, activity.Stalled, stuck.State)
		require.Contains(t, stuck.Diagnosis, fmt.Sprintf("@%s:%d", host, os.Getpid()))
		require.Contains(t, stuck.Diagnosis, "t/0@0")

		testenv.Sleep(6 * time.Second)
		require.Empty(t, diagnose().Failing)
		callFor("50s")
		testenv.Sleep(45 * time.Second)
		require.Empty(t, diagnose().Failing, "this handler is always slow")

		callFor("0s")
		testenv.Sleep(10 * time.Second)
		callFor("25s")
		testenv.Sleep(20 * time.Second)
		require.Contains(t, diagnose().Diagnosis, "t/0@3", "the handler was fast before")
	})
}
