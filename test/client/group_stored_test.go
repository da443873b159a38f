package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

func newOffsetStore() *offsetStore { return &offsetStore{next: map[string]uint64{}} }

func (s *offsetStore) set(key string, offset uint64) { s.change(func() { s.next[key] = offset }) }

// requireCount checks the count once the member has had time for several retries.
func (s *offsetStore) requireCount(t *testing.T, want int) {
	t.Helper()
	testenv.Sleep(20 * time.Second)
	s.change(func() { require.Equal(t, want, s.count) })
}

func storedKey(t *testing.T, c *client.Client) string {
	var info protocol.TopicInfo
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpTopicDescribe, "t", nil, &info))
	return fmt.Sprintf("g/t/0/%016x", info.ID)
}

func groupDiagnosis(t *testing.T, c *client.Client) string {
	var a activity.GroupActivity
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpGroupActivity, "g", nil, &a))
	return a.Diagnosis
}

func seekToStart(t *testing.T, c *client.Client) {
	_, err := c.SeekGroup(t.Context(), "g", "t", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
	require.NoError(t, err)
}

func TestStoredOffsetPassesADeadLetter(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 3)
		s := newOffsetStore()
		var refusesEmpty atomic.Bool
		refusesEmpty.Store(true)
		var deaths atomic.Int32
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		w := startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			switch {
			case hasRecord(records, 0, 2):
				deaths.Add(1)
				return client.Dead(errDatabaseDown)
			case len(records) == 0 && refusesEmpty.Load():
				return errDatabaseDown
			}
			return s.add(ctx, records)
		})
		s.requireCount(t, 2)
		require.Equal(t, []uint64{2}, committedOffsets(t, c))
		require.EqualValues(t, 1, deaths.Load())
		refusesEmpty.Store(false)
		s.requireCount(t, 2)
		require.Equal(t, []uint64{3}, committedOffsets(t, c))
		require.NoError(t, w.stop())

		startGroupWork(t, g, s.add)
		s.requireCount(t, 2)
		_, err := g.Redrive(t.Context(), client.RedriveOptions{})
		require.NoError(t, err)
		s.requireCount(t, 3)
	})
}

func TestStoredOffsetBeyondTheEndHoldsUpItsPartition(t *testing.T) {
	for _, end := range []int{0, 4} {
		runSubtest(t, fmt.Sprint("the end is ", end), func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			share(t, c, 1, end)
			s, key := newOffsetStore(), storedKey(t, c)
			s.set(key, 10)
			startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.add)
			s.requireCount(t, 0)
			share(t, c, 1, 20)
			s.requireCount(t, 0)
			if end > 0 {
				seekToStart(t, c) // the member gets the partition again
				s.requireCount(t, 0)
			}
			require.Contains(t, groupDiagnosis(t, c), fmt.Sprintf("at most %d, under the key %s", end, key))
			require.NotContains(t, groupDiagnosis(t, c), "skip")
			s.set(key, uint64(end))
			s.requireCount(t, 20)
			require.NotContains(t, groupDiagnosis(t, c), key)
		})
	}
}

func TestMissingStoredOffsetHoldsUpAPartitionWithACommit(t *testing.T) {
	for remedy, want := range map[string]int{"store": 4, "seek": 10} {
		runSubtest(t, remedy, func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			share(t, c, 1, 5)
			_, err := c.TrimTopic(t.Context(), "t", 0, protocol.End, false)
			require.NoError(t, err)
			share(t, c, 1, 10)
			require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 11}))
			s, key := newOffsetStore(), storedKey(t, c)
			startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.add)
			s.requireCount(t, 0)
			require.Equal(t, []uint64{11}, committedOffsets(t, c))
			require.Regexp(t, "committed 11.*"+key+".*groups seek g t/0 --to start", groupDiagnosis(t, c))
			if remedy == "seek" {
				seekToStart(t, c)
			} else {
				s.set(key, 11)
			}
			s.requireCount(t, want)
		})
	}
}

func TestHandlerLearnsOfRecordsRemovedBeforeAnyOffsetWasStored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, log := loggedClient(t, 1)
		share(t, c, 1, 5)
		_, err := c.TrimTopic(t.Context(), "t", 0, protocol.End, false)
		require.NoError(t, err)
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		idle := startGroupWork(t, g, s.add)
		s.requireCount(t, 0)
		require.NoError(t, idle.stop()) // it has committed the start, which must not hold up the next member

		share(t, c, 1, 10)
		var ranges [][2]uint64
		w := startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			for _, r := range client.GroupCallOf(ctx).Removed {
				ranges = append(ranges, [2]uint64{r.From, r.To})
			}
			return s.add(ctx, records)
		})
		s.requireCount(t, 10)
		require.NoError(t, w.stop())
		require.Equal(t, [][2]uint64{{0, 5}}, ranges)
		require.Regexp(t, `ERROR.*records at \[0, 5\) were removed`, log.String())
	})
}

func TestBlockedLoadIsNamedAndLeavesTimeForOtherPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		var blocked atomic.Int32
		load := func(ctx context.Context, _ string, partition uint32, _ string) (uint64, error) {
			if partition == 0 {
				return 0, nil
			}
			blocked.Add(1)
			<-ctx.Done()
			return 0, errors.New("the row is locked")
		}
		share(t, c, 2, 3)
		w := startGroupWork(t, joinGroup(t, c, client.ResumeFrom(load)), acceptRecords)
		testenv.Sleep(2 * time.Minute)
		w.requireHandled(t, 3, 0)
		require.LessOrEqual(t, blocked.Load(), int32(5))
		require.Contains(t, groupDiagnosis(t, c), `no records of t/1 because of "ResumeFrom: the row is locked"`)
	})
}

func TestStoringAnOffsetSkipsARecordThatHoldsUpItsPartition(t *testing.T) {
	runSubtest(t, "failing", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 5)
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			if hasRecord(records, 0, 2) {
				return errDatabaseDown
			}
			return s.add(ctx, records)
		})
		s.requireCount(t, 2)
		require.Contains(t, groupDiagnosis(t, c), "by storing the offset 3 where ResumeFrom reads it")
		require.NotContains(t, groupDiagnosis(t, c), "groups seek")
		s.set(storedKey(t, c), 3)
		s.requireCount(t, 4)
	})
	runSubtest(t, "damaged", func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		var stored atomic.Uint64
		stored.Store(1)
		load := func(_ context.Context, _ string, _ uint32, key string) (uint64, error) {
			if key != "g/t/0/0000000000000001" {
				t.Errorf("the key is %s", key)
			}
			return stored.Load(), nil
		}
		startGroupWork(t, joinGroup(t, c, client.ResumeFrom(load)), acceptRecords)
		conn := newTeller(t, s.Greet())
		conn.until("join ")
		conn.tell(&protocol.GroupPush{})
		conn.tell(assigned(start(0, 1, 1)))
		bad := clienttest.Stored(1, "a", "b")
		bad[len(bad)-40] ^= 1
		for range 2 { // the first damage may have happened in transit
			conn.until("subscribe t/0:1 1")
			stored.Store(3)
			conn.Deliver(conn.subs["t/0"], 1, 4, bad, clienttest.Stored(3, "c"))
		}
		conn.until("commit t/0:1@3")
		conn.Drop()
		s.Stop()
	})
}

// diesOnBad is a handler that gives up the records whose value begins with bad, and counts the others.
func (s *offsetStore) diesOnBad(ctx context.Context, records []*client.Record) error {
	if slices.ContainsFunc(records, func(r *client.Record) bool { return bytes.HasPrefix(r.Value, []byte("bad")) }) {
		return client.Dead(errDatabaseDown)
	}
	return s.add(ctx, records)
}

// goBack restores the database to a time at which it had counted the records before offset.
func (s *offsetStore) goBack(key string, offset uint64) {
	s.change(func() { s.next[key], s.count = offset, int(offset) })
}

func publishToT(t *testing.T, c *client.Client, values ...string) {
	p := producer(t, c)
	for _, value := range values {
		_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
		require.NoError(t, err)
	}
}

func TestGoingBackLeavesOutDeadLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		publishToT(t, c, "good", "bad", "good")
		s, key := newOffsetStore(), storedKey(t, c)
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		redrive := func() {
			_, err := g.Redrive(t.Context(), client.RedriveOptions{})
			require.NoError(t, err)
		}
		w := startGroupWork(t, g, s.diesOnBad)
		s.requireCount(t, 2)
		redrive() // the copy dies too
		s.requireCount(t, 2)
		require.NoError(t, w.stop())

		s.goBack(key, 1)
		w = startGroupWork(t, g, s.add)
		s.requireCount(t, 2)
		redrive()
		s.requireCount(t, 3)
		s.goBack(key, 1) // under a running member
		publishToT(t, c, "good")
		s.requireCount(t, 4)
		require.NoError(t, w.stop())

		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		topicOf(t, c, 1)
		share(t, c, 1, 5)
		startGroupWork(t, g, s.add)
		s.requireCount(t, 4+5)
	})
}

func TestLettersAreFoundOnSeveralPagesAndFillWholeCalls(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		large := "bad" + strings.Repeat(" ", 1_000_000)
		publishToT(t, c, slices.Concat([]string{"good"}, slices.Repeat([]string{large}, 19), []string{"good"})...)
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		w := startGroupWork(t, g, s.diesOnBad)
		s.requireCount(t, 2)
		require.NoError(t, w.stop())
		s.goBack(storedKey(t, c), 1)
		startGroupWork(t, g, s.add)
		s.requireCount(t, 2)

		// The search for a repeat is bounded in bytes, so it finds the newest letter, and not an old one.
		owners, err := c.Committed(t.Context(), "g", "t")
		require.NoError(t, err)
		for _, step := range []struct{ offset, letters uint64 }{{19, 19}, {2, 20}} {
			m := protocol.GroupDeadLetter{Group: "g", Epoch: owners[0].Epoch, Offset: step.offset}
			require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpGroupDeadLetter, "t", &m, nil))
			info, err := c.DescribeTopic(t.Context(), "t.dlq")
			require.NoError(t, err)
			require.Equal(t, step.letters, info.Partitions[0].End)
		}
	})
}

func TestLetterWhoseReplyWasLostKeepsItsRecordFromTheHandler(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var late testenv.LateAnswers
		c := b.Client(client.Dialer(late.Dialer(b.Dial)))
		topicOf(t, c, 1)
		publishToT(t, c, "bad")
		s, died := newOffsetStore(), false
		g := joinGroup(t, c, client.ResumeFrom(s.load), client.SessionTimeout(time.Minute))
		startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			if died {
				return s.add(ctx, records)
			}
			died = true
			late.Hold(5500 * time.Millisecond)
			return client.Dead(errDatabaseDown)
		})
		s.requireCount(t, 0)
		publishToT(t, c, "good")
		s.requireCount(t, 1)
	})
}

func TestPartitionWaitsUntilTheBrokerNamesItsLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		topicOf(t, c, 1)
		share(t, c, 1, 3)
		b.Fail("GROUP_RESUME", 1_000_000, protocol.NoQuorum)
		s := newOffsetStore()
		startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.add)
		s.requireCount(t, 0)
		require.Contains(t, groupDiagnosis(t, c), "which records are dead letters")
		b.Fail("GROUP_RESUME", 0, protocol.NoQuorum)
		s.requireCount(t, 3)
	})
}

func TestBatchesRefusesStoredOffsets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		publishToT(t, c, "good")
		var errs []error
		for _, err := range joinGroup(t, c, client.ResumeFrom(newOffsetStore().load)).Batches(within(t)) {
			require.ErrorIs(t, err, protocol.BadRequest)
			errs = append(errs, err)
		}
		require.Len(t, errs, 1)
		require.ErrorContains(t, errs[0], "Work")
	})
}

func TestPublishedLetterNeitherHidesARecordNorReplacesItsLetter(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		publishToT(t, c, "good", "bad")
		testenv.Sleep(time.Second)
		for _, offset := range []string{"0", "1"} {
			headers := []client.Header{
				{Name: jobwire.HeaderOriginTopic, Value: []byte("t")},
				{Name: jobwire.HeaderOriginPartition, Value: []byte("0")},
				{Name: jobwire.HeaderOriginOffset, Value: []byte(offset)},
				{Name: jobwire.HeaderOriginGroup, Value: []byte("g")},
				{Name: jobwire.HeaderDeadAt, Value: []byte(time.Now().Format(time.RFC3339Nano))},
			}
			imitation := client.Message{Topic: "t.dlq", Partition: client.Partition(0), Headers: headers, Value: []byte("v")}
			_, err := producer(t, c).Send(t.Context(), imitation)
			require.NoError(t, err)
		}
		s := newOffsetStore()
		startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.diesOnBad)
		s.requireCount(t, 1)
		info, err := c.DescribeTopic(t.Context(), "t.dlq")
		require.NoError(t, err)
		require.EqualValues(t, 3, info.Partitions[0].End)
	})
}

func TestLettersAreFoundAndLoggedAfterTheirTopicHasGrown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, log := loggedClient(t, 2)
		one := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}}
		_, err := c.CreateTopic(t.Context(), "t.dlq", one, false)
		require.NoError(t, err)
		publish := func(values ...string) {
			for _, value := range values {
				m := client.Message{Topic: "t", Partition: client.Partition(1), Value: []byte(value)}
				_, err := producer(t, c).Send(t.Context(), m)
				require.NoError(t, err)
			}
		}
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		w := startGroupWork(t, g, s.diesOnBad)
		publish("good", "bad")
		s.requireCount(t, 1)
		require.Regexp(t, `WARN.*made records dead letters.*records=1 partition=t/1 offset=1`, log.String())
		_, err = c.AlterTopic(t.Context(), "t.dlq", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		publish("bad", "good")
		s.requireCount(t, 2)
		require.NoError(t, w.stop())
		info, err := c.DescribeTopic(t.Context(), "t.dlq")
		require.NoError(t, err)
		require.Equal(t, []uint64{1, 1}, []uint64{info.Partitions[0].End, info.Partitions[1].End})

		s.goBack(strings.Replace(storedKey(t, c), "g/t/0/", "g/t/1/", 1), 1)
		startGroupWork(t, g, s.add)
		s.requireCount(t, 2)
		require.Regexp(t, `WARN.*left out.*partition=t/1 records=2 first_offsets="\[1 2\]"`, log.String())
	})
}

func TestStoredOffsetsPassLettersAtTheEndsOfPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 4
		c, _ := loggedClient(t, partitions)
		share(t, c, partitions, 1)
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		failing := startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			if hasRecord(records, 1, 0) || hasRecord(records, 2, 0) {
				return client.Dead(errDatabaseDown)
			}
			return s.add(ctx, records)
		})
		s.requireCount(t, 2)
		require.NoError(t, failing.stop())

		s.change(func() { s.count, s.next = 0, map[string]uint64{} })
		var starts []protocol.OffsetsItem
		for partition := range uint32(partitions) {
			starts = append(starts, protocol.OffsetsItem{Partition: partition, Position: protocol.Start})
		}
		_, err := c.SeekGroup(t.Context(), "g", "t", starts, false)
		require.NoError(t, err)
		startGroupWork(t, g, s.add)
		s.requireCount(t, 2)
		s.change(func() { require.Equal(t, []uint64{1, 1, 1, 1}, slices.Collect(maps.Values(s.next))) })
	})
}

func TestANewLetterAfterARunOfOldOnesStaysAwayFromTheHandler(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const oldLetters = 20
		c, _ := loggedClient(t, 1)
		publishToT(t, c, slices.Concat([]string{"good"}, slices.Repeat([]string{"bad"}, oldLetters))...)
		s := newOffsetStore()
		g := joinGroup(t, c, client.ResumeFrom(s.load))
		w := startGroupWork(t, g, s.diesOnBad)
		s.requireCount(t, 1)
		require.NoError(t, w.stop())
		s.goBack(storedKey(t, c), 1)
		publishToT(t, c, "bad")

		var died, refusedEmpty atomic.Bool
		w = startGroupWork(t, g, func(ctx context.Context, records []*client.Record) error {
			switch {
			case len(records) > 0 && !died.Swap(true):
				return client.Dead(errDatabaseDown)
			case len(records) == 0 && died.Load() && !refusedEmpty.Swap(true):
				return errDatabaseDown
			}
			return s.add(ctx, records)
		})
		s.requireCount(t, 1)
		require.Equal(t, []int{1, 0, 0}, w.takeCalls(), "the old letters share their calls")
		require.Equal(t, []uint64{oldLetters + 2}, committedOffsets(t, c))
	})
}
