package client_test

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// What users of other brokers lost in groups.

// TestGroupRedeliversTheBatchOfAKilledMember: commits are made by themselves, and the process ends in the middle of a
// batch. What was fetched and not finished is not committed.
//
// Reported elsewhere (franz-go#57): unprocessed messages are committed.
func TestGroupRedeliversTheBatchOfAKilledMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 1)
		share(t, admin, 1, 10)
		var wire line
		c := another(t, b.Addr(), client.Dialer(wire.dial))
		finished := uint64(0)
		for batch, err := range joinGroup(t, c).Batches(within(t)) {
			require.NoError(t, err)
			if finished > 0 {
				committed(t, admin, finished) // in the background: dying before it is sent would have it come again
			}
			for rec := range batch.Records() { // the rest of the batch, and what is fetched, is in this process
				if rec.Offset == 14 {
					wire.kill()
					break
				}
			}
			if batch.End() > 14 {
				break
			}
			if finished = batch.End(); finished == 10 { // else the broker sends what there is in several batches
				share(t, admin, 1, 10)
			}
		}
		require.Less(t, finished, uint64(15))
		next := finished
		for batch, err := range joinGroup(t, admin).Batches(within(t)) {
			require.NoError(t, err)
			require.Equal(t, next, batch.First(), "all that was not finished, and nothing else")
			for rec := range batch.Records() {
				require.Equal(t, next, rec.Offset)
				next++
			}
			if next == 20 {
				break
			}
		}
	})
}

// TestGroupCommitAfterReassignmentIsFenced: a member whose handler takes longer than the hand-over commits when the partition is
// another member's: by its batch, by the group, and under no epoch at all. What the new owner committed stands.
//
// Reported elsewhere (connect#4477, brod#649): a former owner still commits.
func TestGroupCommitAfterReassignmentIsFenced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 2)
		share(t, admin, 2, 3)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // longer than the hand-over
		defer cancel()
		slow := joinGroup(t, another(t, b.Addr()), client.ManualCommit(), client.MaxHold(0))
		got, moved := make(chan *client.GroupBatch, 2), make(chan struct{})
		ended := during(t, func() error {
			seen := false
			for batch, err := range slow.Batches(ctx) {
				if err != nil {
					return err
				}
				got <- batch
				if seen {
					<-moved // its handler takes long
				}
				seen = true
			}
			return nil
		})
		mine := map[uint32]*client.GroupBatch{}
		for len(mine) < 2 {
			batch := <-got
			mine[batch.Partition()] = batch
		}
		for batch, err := range joinGroup(t, another(t, b.Addr()), client.ManualCommit()).Batches(ctx) {
			require.NoError(t, err)
			n := batch.Partition()
			require.NoError(t, batch.Commit(within(t)))
			require.ErrorIs(t, mine[n].Commit(within(t)), client.ErrFenced)
			require.ErrorIs(t, slow.Commit(within(t), "t", n, 1), client.ErrFenced)
			require.ErrorIs(t, admin.CommitGroup(within(t), "g", "t", map[uint32]uint64{n: 1}), client.ErrFenced)
			require.NoError(t, mine[1-n].Commit(within(t)), "what it still owns goes on")
			at, err := admin.Committed(within(t), "g", "t")
			require.NoError(t, err)
			require.Equal(t, protocol.GroupStart{Partition: n, Epoch: batch.Epoch(), Committed: batch.End()}, at[n], "nobody moved it back")
			break
		}
		close(moved)
		cancel()
		require.ErrorIs(t, ended(), context.Canceled)
	})
}

// TestGroupOffsetIsNeverPastTheEndAfterAPowerCut: whatever the disk keeps of what was not durable, a group never stands
// behind the end of the log, what comes next is delivered at once, and of what was committed nothing comes again.
//
// Reported elsewhere (nats-server#5412): a committed offset exceeds the log end.
func TestGroupOffsetIsNeverPastTheEndAfterAPowerCut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS, o.WriteBehindInterval = disk, time.Hour // no timer saves what the cut is to take
		}})
		c := open(t, b.Addr())
		topicOf(t, c, 1) // acknowledged when written: a power cut may take the newest
		share(t, c, 1, 10)
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		read := func(c *client.Client, upTo uint64) (first uint64) { // commits what it reads, and leaves
			first = protocol.NoStop
			for batch, err := range joinGroup(t, c, client.ManualCommit()).Batches(ctx) {
				require.NoError(t, err)
				first = min(first, batch.First())
				require.NoError(t, batch.Commit(ctx))
				if batch.End() >= upTo {
					break
				}
			}
			return first
		}
		rng := rand.New(rand.NewPCG(1, 2))
		lost := 0
		for sure := uint64(10); sure <= 30 || lost < 3; sure += 10 {
			require.Less(t, sure, uint64(1000), "the log never loses its end")
			require.Equal(t, sure-10, read(c, sure))
			// Until the record that nobody owns the partition is flushed: it would take the next messages to the disk with it,
			// and an image without it keeps the partition for the former member for a session.
			testenv.Sleep(time.Second)
			info, err := c.DescribeGroup(ctx, "g")
			require.NoError(t, err)
			require.Empty(t, info.Members)
			require.GreaterOrEqual(t, uint64(info.Partitions[0].Epoch), sure/10*2)
			require.Zero(t, info.Partitions[0].Owner)
			require.False(t, info.Partitions[0].Moving)
			share(t, c, 1, 10) // nobody syncs them
			for range 2 {
				image := disk.Crash(rng)
				b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = image }})
				c := another(t, b.Addr())
				info, err := c.DescribeTopic(ctx, "t")
				require.NoError(t, err)
				end := info.Partitions[0].End
				if end < sure+10 {
					lost++
				}
				at, err := c.Committed(ctx, "g", "t")
				require.NoError(t, err)
				require.Equal(t, sure, at[0].Committed, "what was committed is committed")
				require.LessOrEqual(t, sure, end)
				share(t, c, 1, 1)
				require.Equal(t, sure, read(c, end+1), "what comes is delivered, and nothing before it")
			}
		}
	})
}

// observedGroup is members of a group on connections of their own, and what they saw.
type observedGroup struct {
	t     *testing.T
	addr  string
	lines []*line
	done  sync.WaitGroup

	mu   sync.Mutex
	seen map[uint32]map[uint64]int // guarded by mu: by partition and offset
}

// join begins another member, which commits as it goes.
func (w *observedGroup) join(ctx context.Context) {
	l := new(line)
	w.lines = append(w.lines, l)
	c := another(w.t, w.addr, client.Dialer(l.dial))
	g := joinGroup(w.t, c, client.SessionTimeout(time.Second))
	w.done.Go(func() {
		for batch, err := range g.Batches(ctx) {
			if err != nil {
				return
			}
			w.mu.Lock()
			for rec := range batch.Records() {
				if w.seen[rec.Partition] == nil {
					w.seen[rec.Partition] = map[uint64]int{}
				}
				w.seen[rec.Partition][rec.Offset]++
			}
			w.mu.Unlock()
		}
	})
}

// count is how many records were seen, and how often all of them together.
func (w *observedGroup) count() (records, times int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.seen {
		records += len(p)
		for _, n := range p {
			times += n
		}
	}
	return records, times
}

// sent is how often members wrote to the broker.
func (w *observedGroup) sent() (n int64) {
	for _, l := range w.lines {
		n += l.sent.Load()
	}
	return n
}

// TestGroupMembersWithoutPartitionsWaitAndTakeOver: five members on two partitions, then on eight, then fewer and fewer: those
// that have nothing wait, each message is seen once, and what a killed one had is taken over within its session and a second.
func TestGroupMembersWithoutPartitionsWaitAndTakeOver(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 2)
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		w := &observedGroup{t: t, addr: b.Addr(), seen: map[uint32]map[uint64]int{}}
		defer w.done.Wait()
		defer cancel()
		for range 5 {
			w.join(ctx)
		}
		stable := func(members, partitions int) (idle int) {
			t.Helper()
			testenv.Sleep(2 * time.Second) // the session timeout and one second
			info, err := admin.DescribeGroup(ctx, "g")
			require.NoError(t, err)
			owned := 0
			for _, m := range info.Members {
				owned += int(m.Owned)
				if m.Owned == 0 {
					idle++
				}
			}
			require.Equal(t, protocol.GroupStable, info.Summary.Phase)
			require.Len(t, info.Members, members)
			require.Equal(t, partitions, owned)
			return idle
		}
		total := 0
		publish := func(partitions int) {
			t.Helper()
			share(t, admin, partitions, 10)
			total += 10 * partitions
			synctest.Wait()
			n, _ := w.count()
			require.Equal(t, total, n)
		}
		require.Equal(t, 3, stable(5, 2))
		publish(2)
		before := w.sent()
		testenv.Sleep(200 * time.Millisecond)
		require.Less(t, w.sent()-before, int64(50), "who has nothing waits, and does not ask again and again")
		_, err := admin.AlterTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 8}})
		require.NoError(t, err)
		require.Zero(t, stable(5, 8))
		publish(8)
		_, times := w.count()
		require.Equal(t, total, times, "each message once")
		for left := 4; left >= 1; left-- {
			testenv.Sleep(commitTime) // what is committed is not seen again
			at, err := admin.Committed(ctx, "g", "t")
			require.NoError(t, err)
			sum := uint64(0)
			for _, s := range at {
				sum += s.Committed
			}
			require.EqualValues(t, total, sum)
			w.lines[left].kill()
			stable(left, 8)
			publish(8)
		}
		_, times = w.count()
		require.Equal(t, total, times, "each message once")
	})
}

func TestGroupHandlesANewRecordAtTheOffsetOfALostOneWithALetter(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		startOn := func(disk vfs.FS) *brokertest.Broker {
			return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
		}
		disk := vfs.NewMem()
		before := startOn(disk)
		var current atomic.Pointer[brokertest.Broker]
		current.Store(before)
		c := before.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			return current.Load().Dial(ctx, network, addr)
		}))
		topicOf(t, c, 1)
		w := startGroupWork(t, joinGroup(t, c), func(ctx context.Context, records []*client.Record) error {
			if current.Load() == before {
				return giveUpOdd(ctx, records)
			}
			return nil
		})
		testenv.Sleep(time.Minute)
		empty := disk.Crash(rand.New(rand.NewPCG(1, 2)))
		share(t, c, 1, 2)
		testenv.Sleep(10 * time.Second)
		require.EqualValues(t, 1, countLetters(t, c))
		w.takeCalls()

		current.Store(startOn(empty))
		before.DropConnections()
		testenv.Sleep(10 * time.Second)
		share(t, c, 1, 2)
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []int{2}, w.takeCalls())
	})
}
