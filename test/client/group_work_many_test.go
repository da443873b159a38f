package client_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func startGroupWorkMany(t *testing.T, g *client.Group, opts client.SetOptions, handler client.GroupHandler) *groupWork {
	return startWorking(t, handler, func(ctx context.Context, handler client.GroupHandler) error {
		return g.WorkMany(ctx, opts, handler)
	})
}

// publishEach publishes n values to partition 0 of topic t.
func publishEach(t *testing.T, c *client.Client, n int, value func(i int) string) {
	p := producer(t, c)
	for i := range n {
		require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte(value(i))}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func countLetters(t *testing.T, c *client.Client) (n uint64) {
	info, err := c.DescribeTopic(t.Context(), "t.dlq")
	require.NoError(t, err)
	for _, p := range info.Partitions {
		n += p.End
	}
	return n
}

func TestGroupWorkManyFillsItsCallsFromABacklog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 4) // one of them has everything, which is many times its share of the credit
		publishEach(t, c, 200_100, func(int) string { return strings.Repeat("v", 100) })
		w := startGroupWorkMany(t, joinGroup(t, c), client.SetOptions{Size: 100_000}, acceptRecords)
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []int{100_000, 100_000, 100}, w.takeCalls())
		w.requireHandled(t, 200_100)
	})
}

func TestGroupWorkManyWaitsForItsSizeOrItsWait(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		w := startGroupWorkMany(t, joinGroup(t, c), client.SetOptions{Size: 10, Wait: time.Minute}, acceptRecords)
		testenv.Sleep(time.Hour) // the wait begins with a record
		sendSingly(t, c, 2, 2)
		testenv.Sleep(59 * time.Second)
		require.Empty(t, w.takeCalls())
		testenv.Sleep(2 * time.Second)
		require.Equal(t, []int{4}, w.takeCalls())

		sendSingly(t, c, 2, 6)
		testenv.Sleep(time.Second)
		require.Equal(t, []int{10}, w.takeCalls())
		require.NoError(t, w.stop())
		require.Empty(t, w.takeCalls())
		next := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(time.Second)
		require.NotEmpty(t, next.takeCalls(), "the records that waited go to the next owner")
		require.Equal(t, []uint64{8, 8}, committedOffsets(t, c))
	})
}

func TestGroupWorkManyRunsAMemberForEachConcurrentCall(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 3)
		var together sync.WaitGroup
		together.Add(3)
		w := startGroupWorkMany(t, joinGroup(t, c), client.SetOptions{Concurrency: 3}, func(context.Context, []*client.Record) error {
			together.Done()
			together.Wait()
			return nil
		})
		testenv.Sleep(5 * time.Second)
		share(t, c, 3, 1)
		testenv.Sleep(5 * time.Second)
		require.NoError(t, w.stop())
		w.requireHandled(t, 1, 1, 1)
	})
}

func TestGroupWorkManyRefusesBadOptions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		g := joinGroup(t, c, client.Instance("a"))
		for _, opts := range []client.SetOptions{{Size: -1}, {Size: 1_000_001}, {Wait: -1}, {Concurrency: -1}, {Concurrency: 2}} {
			require.ErrorIs(t, g.WorkMany(t.Context(), opts, acceptRecords), protocol.BadRequest, opts)
		}
	})
}

func TestGroupQuietPartitionWaitsForAtMostTwoCalls(t *testing.T) {
	const backlogs = 12
	for _, perRecord := range []time.Duration{5 * time.Millisecond, 4 * time.Second} { // the second has 3 records in a call
		runSubtest(t, perRecord.String(), func(t *testing.T) {
			c, _ := loggedClient(t, backlogs+1)
			share(t, c, backlogs, 3000)
			alarms := make(chan struct{})
			w := startGroupWork(t, joinGroup(t, c), func(ctx context.Context, records []*client.Record) error {
				if slices.ContainsFunc(records, func(r *client.Record) bool { return r.Partition == backlogs }) {
					alarms <- struct{}{}
				}
				time.Sleep(time.Duration(len(records)) * perRecord)
				return nil
			})
			testenv.Sleep(5 * time.Second)
			for range 8 {
				_, err := producer(t, c).Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(backlogs)})
				require.NoError(t, err)
				w.takeCalls()
				<-alarms
				require.LessOrEqual(t, len(w.takeCalls()), 2, "besides the running one, and with its own")
			}
			testenv.Sleep(time.Minute)
			require.NoError(t, w.stop())
			require.Len(t, w.handled, backlogs+1, "no backlog starves")
		})
	}
}

func TestGroupWorkSettlesOnASizeThatSucceeds(t *testing.T) {
	const backlog, bulkLimit = 20_000, 500
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, backlog)
		var raised atomic.Bool
		w := startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
			time.Sleep(time.Millisecond)
			if len(records) > bulkLimit && !raised.Load() {
				return errDatabaseDown
			}
			return nil
		})
		testenv.Sleep(time.Minute)
		w.requireHandled(t, backlog)
		refused := slices.DeleteFunc(w.takeCalls(), func(n int) bool { return n <= bulkLimit })
		require.LessOrEqual(t, len(refused), 10, refused)

		raised.Store(true)
		share(t, c, 1, 3*backlog)
		testenv.Sleep(time.Minute)
		require.Greater(t, slices.Max(w.takeCalls()), 8*bulkLimit)
	})
}

// everyHundredthIsBad is the value of a seatPlan, or one that cannot be decoded.
func everyHundredthIsBad(i int) string {
	if i%100 == 50 {
		return `{"Seats":"many"}`
	}
	return `{"Seats":1}`
}

func TestTypedGroupRunsGoodRecordsOnceAndInFullCalls(t *testing.T) {
	burst := func(i int) string {
		if i >= 100 && i < 2600 {
			return "{" + strconv.Itoa(i)
		}
		return `{"Seats":1}`
	}
	for name, topic := range map[string]struct {
		value func(int) string
		bad   int
	}{"scattered": {everyHundredthIsBad, 100}, "in a row": {burst, 2500}} {
		runSubtest(t, name, func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			publishEach(t, c, 10_000, topic.value)
			s := newOffsetStore()
			add := func(ctx context.Context, records []*client.Record, _ []seatPlan) error { return s.add(ctx, records) }
			w := startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), seatPlans.GroupHandler(add))
			s.requireCount(t, 10_000-topic.bad)
			require.NoError(t, w.stop())
			require.Less(t, len(w.takeCalls())+s.loads, 10)
			require.EqualValues(t, topic.bad, countLetters(t, c))
		})
	}
}

// giveUpOdd makes dead letters of the records at odd offsets.
func giveUpOdd(ctx context.Context, records []*client.Record) error {
	failed := map[*client.Record]error{}
	for _, rec := range records {
		failed[rec] = nil
		if rec.Offset%2 == 1 {
			failed[rec] = fmt.Errorf("%d is odd", rec.Offset)
		}
	}
	return client.GroupCallOf(ctx).Dead(ctx, failed)
}

func TestGroupCallDead(t *testing.T) {
	all := client.SetOptions{Size: 12, Wait: time.Second}
	runSubtest(t, "a repeat lacks the letters", func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		share(t, c, 2, 6)
		failed := false
		w := startGroupWorkMany(t, joinGroup(t, c), all, func(ctx context.Context, records []*client.Record) error {
			if failed {
				return nil
			}
			failed = true
			return errors.Join(giveUpOdd(ctx, records), errDatabaseDown)
		})
		testenv.Sleep(10 * time.Second)
		require.NoError(t, w.stop())
		require.Equal(t, map[uint32][]uint64{0: {0, 2, 4}, 1: {0, 2, 4}}, w.handled)
		require.Equal(t, []uint64{6, 6}, committedOffsets(t, c))
		require.EqualValues(t, 6, countLetters(t, c))
	})
	runSubtest(t, "letters that wait are not written again", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 6)
		startGroupWorkMany(t, joinGroup(t, c), all, giveUpOdd)
		testenv.Sleep(10 * time.Second)
		seekToStart(t, c)
		share(t, c, 1, 4)
		testenv.Sleep(10 * time.Second)
		require.EqualValues(t, 5, countLetters(t, c))
	})
	runSubtest(t, "nor are those after the first call of the next owner", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 12)
		first := startGroupWorkMany(t, joinGroup(t, c), all, func(ctx context.Context, records []*client.Record) error {
			return giveUpOdd(ctx, records[8:])
		})
		testenv.Sleep(10 * time.Second)
		require.NoError(t, first.stop())
		require.EqualValues(t, 2, countLetters(t, c))
		seekToStart(t, c)
		startGroupWorkMany(t, joinGroup(t, c), client.SetOptions{Size: 4}, giveUpOdd)
		testenv.Sleep(10 * time.Second)
		require.EqualValues(t, 6, countLetters(t, c))
	})
	runSubtest(t, "an ignored refusal passes no record", func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 6)
		refuse := func(times int) {
			b.Fail("GROUP_DEAD_LETTER", times, protocol.Denied)
			b.Fail("GROUP_DEAD_LETTERS", times, protocol.Denied)
		}
		refuse(1_000_000)
		startGroupWorkMany(t, joinGroup(t, c), all, func(ctx context.Context, records []*client.Record) error {
			err := giveUpOdd(ctx, records)
			assert.Equal(t, err != nil, ctx.Err() != nil)
			return nil
		})
		testenv.Sleep(20 * time.Second)
		require.Equal(t, []uint64{1}, committedOffsets(t, c))
		require.Contains(t, groupDiagnosis(t, c), "its dead letter was not stored")
		refuse(0)
		testenv.Sleep(20 * time.Second)
		require.Equal(t, []uint64{6}, committedOffsets(t, c))
		require.EqualValues(t, 3, countLetters(t, c))
	})
	runSubtest(t, "an older broker gets them one by one", func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 6)
		b.Fail("GROUP_DEAD_LETTERS", 1_000_000, protocol.Unsupported)
		w := startGroupWorkMany(t, joinGroup(t, c), all, giveUpOdd)
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []int{6}, w.takeCalls())
		require.EqualValues(t, 3, countLetters(t, c))
	})
	runSubtest(t, "only during its call, and for its records", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 2)
		var call client.GroupCall
		var first *client.Record
		w := startGroupWorkMany(t, joinGroup(t, c), client.SetOptions{Size: 1}, func(ctx context.Context, records []*client.Record) error {
			if first == nil {
				call, first = client.GroupCallOf(ctx), records[0]
				return nil
			}
			assert.ErrorIs(t, call.Dead(ctx, map[*client.Record]error{first: errDatabaseDown}), protocol.BadRequest)
			return client.GroupCallOf(ctx).Dead(ctx, map[*client.Record]error{first: errDatabaseDown})
		})
		testenv.Sleep(10 * time.Second)
		require.Contains(t, groupDiagnosis(t, c), "t/0@0 is not a record of this call")
		require.NoError(t, w.stop())
	})
}

func TestGroupStopsFailingOnceAllRecordsOfTheCallHaveLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, log := loggedClient(t, 1)
		publishToT(t, c, "bad")
		startGroupWork(t, joinGroup(t, c), func(ctx context.Context, records []*client.Record) error {
			assert.NoError(t, client.GroupCallOf(ctx).Dead(ctx, map[*client.Record]error{records[0]: errDatabaseDown}))
			return errDatabaseDown
		})
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 1, countLetters(t, c))
		require.Contains(t, log.String(), "partition continues")
		require.NotContains(t, groupDiagnosis(t, c), errDatabaseDown.Error())
	})
}

func TestGroupRecordsStayValid(t *testing.T) {
	const n = 30_000
	valueOf := func(i int) string { return strings.Repeat(strconv.Itoa(i), 20) }
	for _, compress := range []bool{false, true} {
		runSubtest(t, fmt.Sprint("compress=", compress), func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			_, err := c.EnsureTopic(t.Context(), "t", client.TopicCompress(compress))
			require.NoError(t, err)
			publishEach(t, c, n, valueOf)
			kept := map[string][]*client.Record{}
			w := startGroupWork(t, joinGroup(t, c, client.GroupCredit(64<<10)), func(_ context.Context, records []*client.Record) error {
				kept["Work"] = append(kept["Work"], records...)
				return nil
			})
			testenv.Sleep(time.Minute)
			require.NoError(t, w.stop())
			seekToStart(t, c)
			for batch, err := range joinGroup(t, c, client.GroupCredit(64<<10)).Batches(t.Context()) {
				require.NoError(t, err)
				if kept["Batches"] = slices.AppendSeq(kept["Batches"], batch.Records()); batch.End() == n {
					break
				}
			}
			for records := range maps.Values(kept) {
				require.Len(t, records, n)
				for i, rec := range records {
					if string(rec.Value) != valueOf(i) {
						t.Fatalf("record %d has changed to %q", i, rec.Value)
					}
				}
			}
		})
	}
}
