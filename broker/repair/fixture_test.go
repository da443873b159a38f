package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Each partition of the fixture has the offsets [0, messages), in segments of perSegment.
const (
	messages   = 14
	perSegment = 4
)

var now = time.Unix(1_800_000_000, 0)

// files is a data directory as paths and contents. A directory has a path that ends in a slash.
type files map[string][]byte

func snapshot(t *testing.T, disk vfs.FS, dir string) files {
	t.Helper()
	all := files{}
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			all[name+"/"] = nil
			maps.Copy(all, snapshot(t, disk, name))
		} else if e.Name != "LOCK" {
			all[name], err = sealed.ReadFile(disk, name)
			require.NoError(t, err)
		}
	}
	return all
}

// disk makes a disk that holds the files, durably.
func (f files) disk(t *testing.T) *vfs.Mem {
	t.Helper()
	disk := vfs.NewMem()
	dirs := []string{"."}
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if dir, ok := strings.CutSuffix(name, "/"); ok {
			require.NoError(t, disk.MkdirAll(dir))
			dirs = append(dirs, dir)
		} else {
			require.NoError(t, sealed.WriteFile(disk, name, f[name]))
		}
	}
	for _, dir := range dirs {
		require.NoError(t, disk.SyncDir(dir))
	}
	return disk
}

// match returns the sorted paths that match a pattern below the directory of the topic.
func (f files) match(pattern string) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if ok, _ := path.Match("topics/t.*/"+pattern, name); ok {
			list = append(list, name)
		}
	}
	return list
}

// wal is the n-th segment of partition 1, which the tests damage.
func (f files) wal(n int) string { return f.match("1/*.wal")[n] }

func (f files) remove(patterns ...string) {
	for _, pattern := range patterns {
		for _, name := range f.match(pattern) {
			delete(f, name)
		}
	}
}

func (f files) flip(name string, pos int) {
	f[name] = slices.Clone(f[name])
	f[name][pos] ^= 0x55
}

func openBroker(t *testing.T, disk vfs.FS, at time.Time) *broker.Broker {
	t.Helper()
	b, err := broker.Open(broker.Options{FS: disk, Now: at.UnixNano, Upkeep: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return b
}

func batch(t *testing.T, pre protocol.Prelude, key []byte, value string) protocol.Run {
	t.Helper()
	b := protocol.Batch{Prelude: pre}
	require.NoError(t, b.Add(key, []byte(value), nil))
	run, err := protocol.CheckRun(slices.Clone(b.Seal()), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return run
}

// value is the message at an offset; perSegment of them fill a segment.
func value(offset uint64) string { return fmt.Sprintf("%-15000d", offset) }

var subscription = protocol.SubscriptionSpec{Name: "q", From: protocol.Start}

// fixture returns a topic t of two partitions with a queue, a group and a delayed message each, as a broker leaves it
// when it is stopped and when it is killed.
func fixture(t *testing.T, settings ...protocol.Setting) (stopped, killed files) {
	t.Helper()
	ctx, disk := context.Background(), vfs.NewMem()
	b := openBroker(t, disk, now)
	topic, err := b.Create("t", append(settings, protocol.Setting{ID: protocol.SettingPartitions, Value: 2}, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10}))
	require.NoError(t, err)
	_, err = b.CreateSubscription(ctx, "t", &subscription, 0)
	require.NoError(t, err)
	for _, p := range topic.Partitions() {
		for offset := range uint64(messages) {
			_, err := p.Append([]storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, value(offset))}}, true)
			require.NoError(t, err)
			if offset == 9 {
				_, _, err = p.Schedule(batch(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(now.Add(time.Hour).UnixNano())}, nil, "delayed"), true)
				require.NoError(t, err)
			}
		}
		require.NoError(t, p.Groups().Commit(ctx, "g", 0)) // waits until everything is durable
	}
	killed = snapshot(t, disk, ".")
	for name, content := range killed { // drop the preallocated space, which only slows the test
		if strings.HasSuffix(name, walSuffix) {
			killed[name] = content[:min(len(content), len(strings.TrimRight(string(content), "\x00"))+100)]
		}
	}
	require.NoError(t, b.Close())
	return snapshot(t, disk, "."), killed
}

// read returns the offsets of the messages that a reader gets, and checks the content of those of the fixture.
func read(t *testing.T, p *broker.Partition, history bool) (offsets []uint64) {
	t.Helper()
	from := p.Reader().Stretch(history)
	c, err := from.Seek(from.Start())
	require.NoError(t, err)
	for {
		s, err := p.Reader().Next(&c, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		if s.Size == 0 {
			return offsets
		}
		b := make([]byte, s.Size)
		_, err = s.File().ReadAt(b, s.Pos())
		require.NoError(t, err)
		s.Release()
		for len(b) > 0 {
			n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
			require.NoError(t, err)
			for it := protocol.Records(protocol.Frame(b[:n])); it.Next(); {
				require.True(t, it.Record.Offset >= messages || string(it.Record.Value) == value(it.Record.Offset), "offset %d has another message", it.Record.Offset)
				offsets = append(offsets, it.Record.Offset)
			}
			b = b[n:]
		}
	}
}

func planOf(t *testing.T, disk vfs.FS) *Plan {
	t.Helper()
	p, err := newPlan(context.Background(), disk, nil, now, func(int64) {})
	require.NoError(t, err)
	return p
}

// left returns the offsets of the fixture that the findings do not give up.
func left(findings []Finding) (offsets []uint64) {
	for offset := range uint64(messages) {
		if !slices.ContainsFunc(findings, func(f Finding) bool { return offset >= f.From && offset < max(f.To, f.SkipTo) }) {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// except returns the offsets of the fixture without [from, to).
func except(from, to uint64) []uint64 { return left([]Finding{{From: from, To: to}}) }

// requireWorking checks that a broker finds nothing wrong, that partition 1 has the offsets wanted, and that it takes
// a message at an offset which was never used. It returns the partition and that offset.
func requireWorking(t *testing.T, disk vfs.FS, want []uint64) (*broker.Partition, uint64) {
	t.Helper()
	require.Empty(t, planOf(t, disk).Findings, "a second repair has nothing to do")
	b := openBroker(t, disk, now)
	require.Empty(t, b.Health().Findings)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	require.Len(t, topic.Partitions(), 2)
	require.Equal(t, except(0, 0), read(t, topic.Partitions()[0], true), "the other partition")
	p := topic.Partitions()[1]
	require.Equal(t, want, read(t, p, true))
	entries := []storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, "new")}}
	_, err = p.Append(entries, true)
	require.NoError(t, errors.Join(err, p.Groups().Commit(context.Background(), "g", p.PartLog().Start())))
	require.GreaterOrEqual(t, entries[0].Base, uint64(messages))
	require.Empty(t, b.Health().Findings)
	return p, entries[0].Base
}
