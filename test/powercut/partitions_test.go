package powercut

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// openOn opens a broker, which the caller closes.
func openOn(t *testing.T, disk vfs.FS) *broker.Broker {
	var clock atomic.Int64
	clock.Store(1_800_000_000 * second)
	b, err := broker.Open(optionsOf(disk, &clock))
	require.NoError(t, err)
	return b
}

func partitionCount(n int) protocol.TopicSettings {
	return setting(uint64(protocol.SettingPartitions), uint64(n))
}

// appendToEach appends one message to every partition and returns their indexes.
func appendToEach(t *testing.T, parts []*broker.Partition) (indexes []uint64) {
	for _, p := range parts {
		end, err := p.Append([]storage.Entry{{Run: run(t, protocol.Prelude{}, nil, []string{"value"})}}, true)
		require.NoError(t, err)
		indexes = append(indexes, end.Index)
	}
	return indexes
}

// publishToEach is appendToEach, and waits for the acknowledgements.
func publishToEach(t *testing.T, parts []*broker.Partition) {
	for i, index := range appendToEach(t, parts) {
		require.NoError(t, durable(parts[i], index))
	}
}

// requireSurvivors cuts the power several times and expects so many messages in each partition of topic "t".
func requireSurvivors(t *testing.T, disk *vfs.Mem, cuts, partitions int, messages uint64) {
	for seed := range uint64(cuts) {
		func() {
			b := openOn(t, disk.Crash(rand.New(rand.NewPCG(seed, 1))))
			defer func() { require.NoError(t, b.Close()) }()
			topic, err := b.Topic("t")
			require.NoError(t, err, "seed %d", seed)
			require.Len(t, topic.Partitions(), partitions, "seed %d", seed)
			for _, p := range topic.Partitions() {
				require.Equal(t, messages, p.PartLog().Visible().Offset, "seed %d, partition %d", seed, p.Number())
			}
		}()
	}
}

// slowDisk holds back every fsync of a segment while gate is set, so that flushes queue up.
type slowDisk struct {
	gate atomic.Pointer[chan struct{}]
}

func (d *slowDisk) hold() (release func()) {
	gate := make(chan struct{})
	d.gate.Store(&gate)
	return func() { d.gate.Store(nil); close(gate) }
}

func (d *slowDisk) wait(op vfs.Op) {
	if gate := d.gate.Load(); gate != nil && (op.Kind == vfs.OpSyncAll || op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".wal")) {
		<-*gate
	}
}

// Guarantee: a power loss takes no acknowledged message.
func TestPowerCutKeepsAcknowledgedMessagesOfManyPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 150
		disk, slow := vfs.NewMem(), &slowDisk{}
		b := openOn(t, vfs.Fault(disk, func(op vfs.Op) error { slow.wait(op); return nil }))
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Create("t", partitionCount(partitions))
		require.NoError(t, err)
		parts := topic.Partitions()
		release := slow.hold()
		indexes := appendToEach(t, parts)
		synctest.Wait()
		release()
		for i, p := range parts {
			require.NoError(t, durable(p, indexes[i]))
		}
		requireSurvivors(t, disk, 3, partitions, 1)
	})
}

func TestFailedFlushStopsOnlyItsOwnPartitionAmongMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions, bad = 100, 40
		var failing atomic.Bool
		slow := &slowDisk{}
		b := openOn(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			slow.wait(op)
			if failing.Load() && op.Kind == vfs.OpSync && strings.Contains(op.Name, fmt.Sprintf("/%d/", bad)) {
				return syscall.EIO
			}
			return nil
		}))
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Create("t", partitionCount(partitions))
		require.NoError(t, err)
		parts := topic.Partitions()
		release := slow.hold()
		indexes := appendToEach(t, parts)
		synctest.Wait()
		failing.Store(true)
		release()
		for i, p := range parts {
			err := durable(p, indexes[i])
			if i == bad {
				require.ErrorIs(t, err, syscall.EIO)
			} else {
				require.NoError(t, err, "partition %d", i)
			}
		}
	})
}

// A killed broker leaves names that exist only in the cache. The next one must not acknowledge messages below them.
func TestPowerCutAfterAKillDuringTopicCreation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 2
		disk := vfs.NewMem()
		var mu sync.Mutex
		var killed []*vfs.Mem
		b := openOn(t, vfs.Fault(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSyncDir {
				mu.Lock()
				defer mu.Unlock()
				killed = append(killed, disk.CrashClean())
			}
			return nil
		}))
		_, err := b.Create("t", partitionCount(partitions))
		require.NoError(t, err)
		require.NoError(t, b.Close())
		served := 0
		for _, image := range killed {
			func() {
				b := openOn(t, image)
				defer func() { require.NoError(t, b.Close()) }()
				if topic, err := b.Topic("t"); err == nil {
					served++
					publishToEach(t, topic.Partitions())
					requireSurvivors(t, image, 6, partitions, 1)
				}
			}()
		}
		require.Greater(t, served, 2)
	})
}

// commitResults receives the results of commits.
type commitResults chan error

func (c commitResults) Committed(_ int, err error) { c <- err }

// A commit that waits behind another one is appended when the first is woken. Waking it under the locks of the
// failed log deadlocks the partition.
func TestFailedFlushAnswersWaitingCommitsWithoutDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		var clock atomic.Int64
		slow := &slowDisk{}
		o := optionsOf(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if strings.Contains(op.Name, "/1/") {
				slow.wait(op)
			} else if failing.Load() && op.Kind == vfs.OpSync {
				return syscall.EIO
			}
			return nil
		}), &clock)
		o.ParallelSyncs = 1
		b, err := broker.Open(o)
		require.NoError(t, err)
		topic, err := b.Create("t", setting(uint64(protocol.SettingPartitions), 2, uint64(protocol.SettingSegmentBytes), 64<<10))
		require.NoError(t, err)
		parts := topic.Partitions()
		publishToEach(t, parts)
		release := slow.hold()
		appendToEach(t, parts[1:]) // occupies the only worker
		synctest.Wait()
		results := make(commitResults, 2)
		parts[0].Groups().StartCommit(protocol.GroupOffset{Group: "a", Offset: 1}, commits.AnyOffset, results, 0)
		parts[0].Groups().StartCommit(protocol.GroupOffset{Group: "b", Offset: 1}, commits.AnyOffset, results, 0)
		failing.Store(true)
		large := run(t, protocol.Prelude{}, nil, []string{strings.Repeat("x", 64<<10)})
		_, err = parts[0].Append([]storage.Entry{{Run: large}}, true) // seals the segment: an fsync under the append lock
		require.ErrorIs(t, err, storage.ErrFailed)
		failing.Store(false)
		release()
		require.ErrorIs(t, <-results, storage.ErrFailed)
		require.ErrorIs(t, <-results, storage.ErrFailed)
		require.NoError(t, parts[1].Groups().Commit(context.Background(), "a", 1))
		require.NoError(t, b.Close())
	})
}
