package broker

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// diskCost counts the operations on a disk.
type diskCost struct {
	readBytes, stats, spaces atomic.Int64
	onRead                   atomic.Pointer[func()]
}

func (d *diskCost) open(t testing.TB, disk vfs.FS, c *clock) *Broker {
	o := at(vfs.Fault(disk, func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpRead:
			d.readBytes.Add(op.Size)
			if f := d.onRead.Swap(nil); f != nil {
				(*f)()
			}
		case vfs.OpStat:
			d.stats.Add(1)
		case vfs.OpSpace:
			d.spaces.Add(1)
		}
		return nil
	}), c)
	o.Upkeep = -1
	return open(t, o)
}

// largeBatch is one frame of 1,000 messages of 100 bytes with distinct keys.
func largeBatch(t *testing.T, prelude protocol.Prelude) []storage.Entry {
	b := protocol.Batch{Prelude: prelude}
	for i := range 1000 {
		require.NoError(t, b.Add(fmt.Append(nil, i), []byte(strings.Repeat("x", 100)), nil))
	}
	run, err := protocol.CheckRun(b.Seal(), protocol.MaxMessageBytes)
	require.NoError(t, err)
	return []storage.Entry{{Run: run}}
}

func TestOrderedLeasesAndDeadLettersDoNotRereadTheBatch(t *testing.T) {
	var c clock
	var cost diskCost
	b := cost.open(t, vfs.NewMem(), &c)
	p := obtain(t, b, "t")
	w, _ := consume(t, p, group("g", uint64(protocol.SettingOrdered), 1), 1)
	put(t, p, largeBatch(t, protocol.Prelude{}))
	cost.readBytes.Store(0)
	const n = 200
	// Each round of dead letters reads the frame, and the scheduler would decide how many rounds there are.
	release := b.rt.DeadLetters.Hold()
	for range n {
		settle(t, w, protocol.SettleDead, lease(t, w, 1)[0], 0)
	}
	release()
	require.False(t, b.Bury(t.Context()))
	require.EqualValues(t, n, account(t, p, "g").Dead)
	require.Less(t, cost.readBytes.Load()/n, int64(4<<10))
}

func TestDescribingAQueueReadsOnlyFrameHeadsAndBlocksNoPublisher(t *testing.T) {
	var c clock
	var cost diskCost
	b := cost.open(t, vfs.NewMem(), &c)
	p := obtain(t, b, "t")
	consume(t, p, group("g"), 1)
	ttl := protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(c.now() + 60*second)}
	for range 10 {
		put(t, p, largeBatch(t, ttl))
	}
	cost.readBytes.Store(0)
	cost.onRead.Store(new(func() { put(t, p, marked(t, ttl, "published during the read")) }))
	require.EqualValues(t, 10_001, account(t, p, "g").Ready)
	require.Less(t, cost.readBytes.Load(), int64(32<<10), "the frames have 1 MB")

	c.ns.Add(61 * second)
	require.EqualValues(t, 10_001, account(t, p, "g").Expired)
}

func TestMaintenanceOfIdlePartitionsIsBoundedAndReachesAll(t *testing.T) {
	var c clock
	var cost diskCost
	disk := vfs.NewMem()
	b := cost.open(t, disk, &c)
	var parts []*Partition
	for i := range 40 {
		topic, err := b.Create(fmt.Sprint("t", i), protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 30}})
		require.NoError(t, err)
		parts = append(parts, topic.Partitions()...)
	}
	cost.stats.Store(0)
	cost.spaces.Store(0)
	b.Tend(t.Context())
	require.LessOrEqual(t, cost.stats.Load(), int64(idleChecks))
	require.Less(t, cost.spaces.Load(), int64(40), "the store's statistics cover all logs, so a round must not take them per topic")

	for _, p := range parts[:4] {
		if p.number < 2 {
			publish(t, p, "a")
		}
		require.NoError(t, disk.RemoveAll(p.dir))
	}
	served := func(p *Partition) bool { return p.PartLog().Unavailable() == nil }
	b.Tend(t.Context())
	require.False(t, slices.ContainsFunc(parts[:2], served), "partitions with new messages are checked in every round")
	b.Tend(t.Context())
	require.False(t, slices.ContainsFunc(parts[:4], served))
}
