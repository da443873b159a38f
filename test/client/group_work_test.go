package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var errDatabaseDown = errors.New("the database is down")

// groupWork is a running Group.Work that notes its calls.
type groupWork struct {
	stop func() error // ends Work, and returns its result

	mu      sync.Mutex
	calls   []int               // the number of records in each
	handled map[uint32][]uint64 // by partition, the offsets of the calls that returned nil
}

func startGroupWork(t *testing.T, g *client.Group, handler client.GroupHandler) *groupWork {
	return startWorking(t, handler, g.Work)
}

func startWorking(t *testing.T, handler client.GroupHandler, work func(context.Context, client.GroupHandler) error) *groupWork {
	w := &groupWork{handled: map[uint32][]uint64{}}
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		result <- work(ctx, func(ctx context.Context, records []*client.Record) error {
			w.mu.Lock()
			w.calls = append(w.calls, len(records))
			w.mu.Unlock()
			if err := handler(ctx, records); err != nil {
				return err
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			for _, r := range records {
				w.handled[r.Partition] = append(w.handled[r.Partition], r.Offset)
			}
			return nil
		})
	}()
	w.stop = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	t.Cleanup(func() { _ = w.stop() }) // the tests that care check the result
	return w
}

// takeCalls returns the sizes of the calls since the last takeCalls.
func (w *groupWork) takeCalls() []int {
	w.mu.Lock()
	defer w.mu.Unlock()
	calls := w.calls
	w.calls = nil
	return calls
}

// requireHandled checks that each partition was handled once and in order, from 0 up to its end.
func (w *groupWork) requireHandled(t *testing.T, ends ...uint64) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for partition, end := range ends {
		var want []uint64
		for offset := range end {
			want = append(want, offset)
		}
		require.Equal(t, want, w.handled[uint32(partition)], "partition %d", partition)
	}
}

func acceptRecords(context.Context, []*client.Record) error { return nil }

func hasRecord(records []*client.Record, partition uint32, offset uint64) bool {
	matches := func(r *client.Record) bool { return r.Partition == partition && r.Offset == offset }
	return slices.ContainsFunc(records, matches)
}

// loggedClient returns a client of a new broker with topic t, and its log.
func loggedClient(t *testing.T, partitions uint64) (*client.Client, *system.Output) {
	log := new(system.Output)
	c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(log, nil))))
	topicOf(t, c, partitions)
	return c, log
}

// sendSingly publishes n messages into each partition, each in a delivery of its own.
func sendSingly(t *testing.T, c *client.Client, partitions uint32, n int) {
	p := producer(t, c)
	for range n {
		for partition := range partitions {
			m := client.Message{Topic: "t", Partition: client.Partition(partition), Value: []byte("v")}
			_, err := p.Send(t.Context(), m)
			require.NoError(t, err)
			testenv.Sleep(time.Millisecond)
		}
	}
}

func TestGroupWorkGetsEverythingThatWaitsInOneCall(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 4)
		share(t, c, 1, 1)
		busy, entered := make(chan struct{}), make(chan struct{})
		enter := sync.OnceFunc(func() { close(entered) })
		var partitions []uint32
		w := startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
			enter()
			<-busy
			partitions = nil
			for _, r := range records {
				partitions = append(partitions, r.Partition)
			}
			return nil
		})
		<-entered
		sendSingly(t, c, 4, 10)
		close(busy)
		testenv.Sleep(time.Second)
		require.NoError(t, w.stop())
		require.Equal(t, []int{1, 40}, w.takeCalls())
		require.Len(t, slices.Compact(partitions), 4)
		w.requireHandled(t, 11, 10, 10, 10)
		require.Equal(t, []uint64{11, 10, 10, 10}, committedOffsets(t, c))
	})
}

func TestGroupBatchGathersWhatWaitsInItsPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 1)
		var ranges []string
		for b, err := range joinGroup(t, c).Batches(t.Context()) {
			require.NoError(t, err)
			ranges = append(ranges, fmt.Sprint(b.First(), "-", b.End()))
			if b.First() == 0 {
				sendSingly(t, c, 1, 30)
			}
			for r := range b.Records() {
				if r.Offset == 10 && b.First() < 10 {
					break
				}
			}
			if b.First() >= 10 {
				break
			}
		}
		require.Equal(t, []string{"0-1", "1-31", "10-31"}, ranges)
	})
}

func TestGroupWorkBoundsACall(t *testing.T) {
	runSubtest(t, "records", func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		share(t, c, 2, 11_000)
		w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			time.Sleep(time.Second)
			return nil
		})
		testenv.Sleep(time.Minute)
		require.Equal(t, 10_000, slices.Max(w.takeCalls()))
		w.requireHandled(t, 11_000, 11_000)
	})
	runSubtest(t, "decompressed bytes", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicCompress(true))
		require.NoError(t, err)
		p := producer(t, c)
		for i := range 20 {
			value := slices.Repeat([]byte{byte(i)}, 512<<10)
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: value}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		w := startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
			time.Sleep(time.Second)
			if slices.ContainsFunc(records, func(r *client.Record) bool { return r.Value[1000] != byte(r.Offset) }) {
				t.Error("a record has the bytes of another")
			}
			return nil
		})
		testenv.Sleep(time.Minute)
		require.Equal(t, 8, slices.Max(w.takeCalls()))
		w.requireHandled(t, 20)
	})
	runSubtest(t, "a slow handler", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 3000)
		g := joinGroup(t, c, client.MaxHold(10*time.Second))
		w := startGroupWork(t, g, func(_ context.Context, records []*client.Record) error {
			time.Sleep(time.Duration(len(records)) * 10 * time.Millisecond)
			return nil
		})
		testenv.Sleep(time.Minute)
		require.NoError(t, w.stop())
		w.requireHandled(t, 3000)
	})
}

func TestGroupWorkSizesItsCallsByTheHandlersSpeed(t *testing.T) {
	for _, hold := range []time.Duration{5 * time.Minute, 0} {
		for perRecord, most := range map[time.Duration]int{700 * time.Millisecond: 15, 20 * time.Second: 1} {
			runSubtest(t, fmt.Sprint(perRecord, " with a hold of ", hold), func(t *testing.T) {
				c, _ := loggedClient(t, 1)
				share(t, c, 1, 600)
				g := joinGroup(t, c, client.MaxHold(hold))
				w := startGroupWork(t, g, func(_ context.Context, records []*client.Record) error {
					time.Sleep(time.Duration(len(records)) * perRecord)
					return nil
				})
				testenv.Sleep(90 * time.Second)
				require.NoError(t, w.stop())
				calls := w.takeCalls()
				require.Greater(t, len(calls), 2)
				require.Equal(t, most, slices.Max(calls[1:]))
			})
		}
	}
	runSubtest(t, "a fixed cost", func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 12_000)
		w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			time.Sleep(5 * time.Millisecond)
			return nil
		})
		testenv.Sleep(10 * time.Second)
		require.Equal(t, 10_000, w.takeCalls()[2])
	})
}

func TestGroupWorkAppliesADelayToItsRecordOnly(t *testing.T) {
	for name, verdict := range map[string]func(time.Duration, error) error{
		"RetryIn": client.RetryIn, "Snooze": client.Snooze,
	} {
		runSubtest(t, name+" for one record", func(t *testing.T) {
			c, _ := loggedClient(t, 3)
			share(t, c, 3, 100)
			w := startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
				if hasRecord(records, 1, 37) {
					return verdict(time.Hour, errDatabaseDown)
				}
				return nil
			})
			testenv.Sleep(10 * time.Second)
			w.requireHandled(t, 100, 37, 100)
			w.takeCalls()
			testenv.Sleep(time.Minute)
			require.Empty(t, w.takeCalls())
		})
		runSubtest(t, name+" for everything", func(t *testing.T) {
			const partitions = 16
			c, _ := loggedClient(t, partitions)
			var limited atomic.Bool
			w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
				if limited.Load() {
					return verdict(time.Minute, errDatabaseDown)
				}
				return nil
			})
			share(t, c, partitions, 100)
			testenv.Sleep(10 * time.Second)
			w.takeCalls()
			limited.Store(true)
			share(t, c, partitions, 100)
			testenv.Sleep(2 * time.Minute)
			// A partition whose first record has come alone is tried once a minute, beside the search in the others.
			require.Less(t, len(w.takeCalls()), 4*partitions)
			limited.Store(false)
			testenv.Sleep(70 * time.Second)
			w.requireHandled(t, slices.Repeat([]uint64{200}, partitions)...)
		})
	}
}

func TestGroupWorkReadsAheadDuringAFullCall(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		p := producer(t, c)
		for range 400 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: make([]byte, 64<<10)}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			time.Sleep(time.Second)
			return nil
		})
		testenv.Sleep(time.Minute)
		w.requireHandled(t, 400)
		calls := w.takeCalls()
		require.Greater(t, slices.Min(calls[2:len(calls)-1]), 32, calls)
	})
}

func TestGroupWorkIsolatesAFailingRecord(t *testing.T) {
	for name, failure := range map[string]func() error{
		"error":   func() error { return errDatabaseDown },
		"panic":   func() error { panic(errDatabaseDown) },
		"RetryIn": func() error { return client.RetryIn(time.Second, errDatabaseDown) },
		"Snooze":  func() error { return client.Snooze(time.Second, nil) },
		"Release": func() error { return client.Release(nil) },
	} {
		runSubtest(t, name, func(t *testing.T) {
			c, log := loggedClient(t, 3)
			share(t, c, 3, 100)
			var repaired atomic.Bool
			g := joinGroup(t, c, client.MaxHold(10*time.Second))
			w := startGroupWork(t, g, func(_ context.Context, records []*client.Record) error {
				if hasRecord(records, 1, 37) && !repaired.Load() {
					return failure()
				}
				return nil
			})
			testenv.Sleep(30 * time.Second)
			sendSingly(t, c, 3, 10)
			testenv.Sleep(time.Second)
			w.requireHandled(t, 110, 37, 110)
			require.Equal(t, []uint64{110, 37, 110}, committedOffsets(t, c))
			postponed := name == "Snooze" || name == "Release"
			require.Equal(t, !postponed, strings.Contains(log.String(), "partition=t/1 offset=37 attempts=3"))

			repaired.Store(true)
			testenv.Sleep(10 * time.Second)
			require.NoError(t, w.stop())
			w.requireHandled(t, 110, 110, 110)
		})
	}
}

func TestGroupWorkPassesNoInnocentRecordForDead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		share(t, c, 2, 100)
		var alone atomic.Bool
		w := startGroupWork(t, joinGroup(t, c), func(_ context.Context, records []*client.Record) error {
			if len(records) > 1 && hasRecord(records, 1, 37) {
				return client.Dead(errDatabaseDown)
			}
			alone.CompareAndSwap(false, hasRecord(records, 1, 37))
			return nil
		})
		testenv.Sleep(10 * time.Second)
		require.True(t, alone.Load())
		w.requireHandled(t, 100, 100)
	})
}

func TestGroupWorkSlowsDownInAnOutageAndRecovers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 16
		c, _ := loggedClient(t, partitions)
		var down atomic.Bool
		down.Store(true)
		w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			if down.Load() {
				return errDatabaseDown
			}
			return nil
		})
		for range 30 {
			share(t, c, partitions, 10)
			testenv.Sleep(2 * time.Second)
		}
		require.Less(t, len(w.takeCalls()), 3*60)

		down.Store(false)
		testenv.Sleep(6 * time.Second)
		require.LessOrEqual(t, len(w.takeCalls()), 3*partitions)
		w.requireHandled(t, slices.Repeat([]uint64{300}, partitions)...)
	})
}

func TestGroupWorkReleasesAHeldUpPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		share(t, c, 2, 1)
		startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			return client.RetryIn(time.Hour, errDatabaseDown)
		})
		testenv.Sleep(10 * time.Second)
		second := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(5 * time.Second)
		require.Equal(t, []int{1}, second.takeCalls())
	})
}

func TestGroupWorkEndsTheHandlersContext(t *testing.T) {
	begin := func(t *testing.T, d time.Duration, opts ...client.GroupOption) (*client.Client, *groupWork, chan error) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 1)
		causes := make(chan error, 2)
		w := startGroupWork(t, joinGroup(t, c, opts...), func(ctx context.Context, _ []*client.Record) error {
			select {
			case <-ctx.Done():
			case <-time.After(d):
			}
			causes <- context.Cause(ctx)
			return ctx.Err()
		})
		testenv.Sleep(10 * time.Second)
		return c, w, causes
	}
	runSubtest(t, "not at a stop", func(t *testing.T) {
		c, w, causes := begin(t, 20*time.Second)
		require.NoError(t, w.stop())
		require.NoError(t, <-causes)
		require.Equal(t, []uint64{1}, committedOffsets(t, c))
		info, err := c.DescribeGroup(t.Context(), "g")
		require.NoError(t, err)
		require.Empty(t, info.Members)
	})
	runSubtest(t, "long after a stop", func(t *testing.T) {
		c, w, causes := begin(t, time.Hour)
		require.NoError(t, w.stop())
		require.ErrorContains(t, <-causes, "of the stop")
		require.Equal(t, []uint64{0}, committedOffsets(t, c))
	})
	runSubtest(t, "when the partition is lost", func(t *testing.T) {
		c, _, causes := begin(t, time.Hour)
		_, err := c.SeekGroup(t.Context(), "g", "t", []protocol.OffsetsItem{{Position: protocol.End}}, false)
		require.NoError(t, err)
		require.ErrorIs(t, <-causes, client.ErrFenced)
	})
	runSubtest(t, "after MaxHold", func(t *testing.T) {
		_, w, causes := begin(t, time.Hour, client.MaxHold(20*time.Second))
		require.ErrorIs(t, <-causes, client.ErrStuck)
		testenv.Sleep(time.Second)
		require.ErrorIs(t, w.stop(), client.ErrStuck)
	})
}

func TestGroupWorkContinuesAfterRemovedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, log := loggedClient(t, 1)
		share(t, c, 1, 6)
		require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 2}))
		_, err := c.TrimTopic(t.Context(), "t", 0, protocol.End, false)
		require.NoError(t, err)
		share(t, c, 1, 4)
		var accepts atomic.Bool
		startGroupWork(t, joinGroup(t, c), func(ctx context.Context, _ []*client.Record) error {
			if removed := client.GroupCallOf(ctx).Removed; len(removed) > 0 && !accepts.Load() {
				return &removed[0]
			}
			return nil
		})
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []uint64{2}, committedOffsets(t, c))
		accepts.Store(true)
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []uint64{10}, committedOffsets(t, c))
		require.Regexp(t, `ERROR.*records at \[2, 6\) were removed`, log.String())
	})
}

func TestGroupWorkWaitsForDamagedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		w := startGroupWork(t, joinGroup(t, c), acceptRecords)
		conn := newTeller(t, s.Greet())
		conn.until("join ")
		conn.tell(&protocol.GroupPush{})
		conn.tell(assigned(start(0, 1, 0)))
		bad := clienttest.Stored(0, "a", "b")
		bad[len(bad)-40] ^= 1
		for range 5 {
			conn.until("subscribe t/0:1 0")
			conn.Deliver(conn.subs["t/0"], 0, 3, bad, clienttest.Stored(2, "c"))
		}
		conn.until("subscribe t/0:1 0")
		require.Empty(t, w.takeCalls())
		conn.Deliver(conn.subs["t/0"], 0, 3, clienttest.Stored(0, "a", "b"), clienttest.Stored(2, "c"))
		conn.until("commit t/0:1@3")
		w.requireHandled(t, 3)
		conn.Drop()
		s.Stop()
	})
}

func TestGroupInterceptorsWrapTheHandlerAndKnowTheGroup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var seen []string
		named := func(name string) client.GroupInterceptor {
			return func(next client.GroupHandler) client.GroupHandler {
				return func(ctx context.Context, records []*client.Record) error {
					seen = append(seen, name+" "+client.GroupCallOf(ctx).Group)
					return next(ctx, records)
				}
			}
		}
		c := testenv.Start(t).Client(client.InterceptGroups(named("outer"), named("inner")))
		createFilled(t, c, 1, 1, "m")
		w := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(10 * time.Second)
		require.NoError(t, w.stop())
		require.Equal(t, []string{"outer g", "inner g"}, seen)
	})
}

// offsetStore is a database that counts records, and stores offsets as the manual does.
type offsetStore struct {
	mu         sync.Mutex
	next       map[string]uint64
	count      int
	loads      int
	down       bool
	losesReply bool // the next commit takes effect, but fails
}

func (s *offsetStore) change(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

func (s *offsetStore) load(_ context.Context, _ string, _ uint32, key string) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loads++
	if s.down {
		return 0, errDatabaseDown
	}
	return s.next[key], nil
}

func (s *offsetStore) add(ctx context.Context, records []*client.Record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	call := client.GroupCallOf(ctx)
	for i, key := range call.Keys {
		if s.down || s.next[key] != call.From[i] {
			return errDatabaseDown
		}
	}
	for i, key := range call.Keys {
		s.next[key] = call.To[i]
	}
	s.count += len(records)
	if s.losesReply {
		s.losesReply = false
		return errDatabaseDown
	}
	return nil
}

func TestGroupResumesFromStoredOffsets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 2)
		s := &offsetStore{next: map[string]uint64{}, down: true}
		requireCount := func(want int) {
			t.Helper()
			testenv.Sleep(20 * time.Second)
			var got int
			s.change(func() { got = s.count })
			require.Equal(t, want, got)
		}
		share(t, c, 2, 10)
		w := startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.add)
		requireCount(0)
		s.change(func() {
			require.Less(t, s.loads, 3*20)
			s.down = false
		})
		requireCount(20)

		var backup map[string]uint64
		s.change(func() { backup, s.losesReply = maps.Clone(s.next), true })
		share(t, c, 2, 10)
		requireCount(40)

		restore := func() { s.next, s.count = maps.Clone(backup), 20 }
		s.change(restore)
		share(t, c, 2, 1)
		requireCount(42)

		require.NoError(t, w.stop())
		s.change(restore)
		refuse := func(context.Context, []*client.Record) error { return errDatabaseDown }
		w = startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), refuse)
		requireCount(20)
		require.Equal(t, []uint64{10, 10}, committedOffsets(t, c))
		require.NoError(t, w.stop())

		startGroupWork(t, joinGroup(t, c, client.ResumeFrom(s.load)), s.add)
		requireCount(42)
		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		topicOf(t, c, 2)
		share(t, c, 2, 30)
		requireCount(102)
	})
}

func TestGroupStartsWhereItsAssignedHookSays(t *testing.T) {
	for _, way := range []string{"commit", "seek"} {
		runSubtest(t, way, func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			share(t, c, 1, 101)
			require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 100}))
			var g *client.Group
			var results []error
			assigned := func(string, []uint32) {
				var err error
				switch {
				case len(results) > 3: // ends a loop of assignments
				case way == "commit":
					err = g.Commit(t.Context(), "t", 0, 40)
				case way == "seek":
					to := []protocol.OffsetsItem{{Position: protocol.At(40)}}
					_, err = c.SeekGroup(t.Context(), "g", "t", to, false)
				}
				results = append(results, err)
			}
			g = joinGroup(t, c, client.WithGroupHooks(client.GroupHooks{Assigned: assigned}))
			for b, err := range g.Batches(within(t)) {
				require.NoError(t, err)
				require.EqualValues(t, 40, b.First())
				break
			}
			require.Equal(t, []error{nil}, results)
			require.Equal(t, []uint64{40}, committedOffsets(t, c))
		})
	}
}

func TestGroupWorkReportsNoFailureIfTheStopEndsItsHandler(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, log := loggedClient(t, 1)
		share(t, c, 1, 1)
		running, stop := context.WithCancel(t.Context())
		require.NoError(t, joinGroup(t, c).Work(running, func(context.Context, []*client.Record) error {
			stop()
			return running.Err()
		}))
		require.NotContains(t, log.String(), "holds up")

		next := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(10 * time.Second)
		next.requireHandled(t, 1)
	})
}

func TestGroupWorkWithoutStoredOffsetsMakesNoEmptyCall(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		share(t, c, 1, 1)
		w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
			return client.Dead(errors.New("bad"))
		})
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []uint64{1}, committedOffsets(t, c))
		require.Equal(t, []int{1}, w.takeCalls())
	})
}

func TestGroupWorkEndsWhenItsClientIsClosed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		w := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(10 * time.Second)
		require.NoError(t, c.Close())
		testenv.Sleep(time.Second)
		require.ErrorIs(t, w.stop(), client.ErrClosed)
	})
}

func TestGroupWorkSpacesItsCallsWhileItKeepsUp(t *testing.T) {
	const messages = 200 // one in each millisecond
	for took, wantCalls := range map[time.Duration]int{0: messages, 500 * time.Microsecond: messages / 2} {
		runSubtest(t, took.String(), func(t *testing.T) {
			c, _ := loggedClient(t, 1)
			w := startGroupWork(t, joinGroup(t, c), func(context.Context, []*client.Record) error {
				time.Sleep(took)
				return nil
			})
			testenv.Sleep(10 * time.Second)
			sendSingly(t, c, 1, messages)
			testenv.Sleep(time.Second)
			w.requireHandled(t, messages)
			require.InDelta(t, wantCalls, len(w.takeCalls()), 2)
		})
	}
}

func TestGroupWorkPausesBetweenCommitsAndCommitsAtAStop(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		w := startGroupWork(t, joinGroup(t, c), acceptRecords)
		testenv.Sleep(10 * time.Second)
		sendSingly(t, c, 1, 20)
		require.Equal(t, []uint64{1}, committedOffsets(t, c))
		testenv.Sleep(100 * time.Millisecond)
		require.Equal(t, []uint64{20}, committedOffsets(t, c), "the end of the pause needs no further record")

		sendSingly(t, c, 1, 5)
		require.NoError(t, w.stop())
		require.Equal(t, []uint64{25}, committedOffsets(t, c))
	})
}

func TestGroupWorkCommitsItsInitialPositionWithoutAPause(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 16
		c, _ := loggedClient(t, partitions)
		share(t, c, partitions, 3)
		assigned := make(chan struct{}, partitions)
		hooks := client.GroupHooks{Assigned: func(string, []uint32) { assigned <- struct{}{} }}
		g := joinGroup(t, c, client.InitialPosition(protocol.End), client.WithGroupHooks(hooks))
		startGroupWork(t, g, acceptRecords)
		<-assigned
		testenv.Sleep(60 * time.Millisecond)
		require.Equal(t, slices.Repeat([]uint64{3}, partitions), committedOffsets(t, c))
	})
}
