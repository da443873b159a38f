package repair

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Files of a partition are removed or replaced by older copies. Whenever that makes it read-only, Check says so.
func TestCheckFindsEveryReadOnlyPartitionAmongOlderCopies(t *testing.T) {
	old, _ := fixture(t)
	disk := old.disk(t)
	b := openBroker(t, disk, now)
	topic, err := b.Topic("t")
	require.NoError(t, err)
	for offset := range uint64(2 * perSegment) {
		_, err := topic.Partitions()[1].Append([]storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, value(messages+offset))}}, true)
		require.NoError(t, err)
	}
	require.NoError(t, topic.Partitions()[1].Groups().Commit(t.Context(), "g", 1))
	killed := snapshot(t, disk, ".")
	for _, name := range killed.match("1/*.wal") {
		killed[name] = killed[name][:min(len(killed[name]), len(strings.TrimRight(string(killed[name]), "\x00"))+100)]
	}
	dir := strings.TrimSuffix(old.match("1/")[0], "/")
	names := slices.Concat(killed.match("1/*.wal")[3:], killed.match("1/MANIFEST"))
	for mask := range 1 << len(names) {
		t.Run(fmt.Sprint(mask), func(t *testing.T) {
			f := maps.Clone(killed)
			for i, name := range names {
				if mask>>i&1 == 0 {
					continue
				}
				f[name] = old[name]
				if old[name] == nil {
					delete(f, name)
				}
			}
			disk := f.disk(t)
			checked, err := storage.Check(disk, dir, nil)
			require.NoError(t, err)
			found := openBroker(t, disk, now).Health().Findings
			require.Equal(t, len(found) == 0, checked.OK(), "%v\n%v", found, checked.Damage)
		})
	}
}

func TestTraceOfAnOffsetInAGapNamesTheRangeOfTheLog(t *testing.T) {
	f, _ := fixture(t)
	delete(f, f.wal(1))
	disk := f.disk(t)
	require.NoError(t, planOf(t, disk).Apply(t.Context()))
	topic, err := openBroker(t, disk, now).Topic("t")
	require.NoError(t, err)
	for offset := uint64(4); offset < 7; offset++ {
		_, err = topic.Partitions()[1].Trace(t.Context(), &protocol.Trace{Kind: protocol.TraceOffset, Offset: offset})
		require.Error(t, err, "offset %d", offset)
		e := code.Of(err)
		require.Equal(t, protocol.OffsetOutOfRange, e.Code)
		require.Equal(t, []uint64{offset, 0, messages}, []uint64{e.Actual, e.From, e.To})
	}
	reply, err := topic.Partitions()[1].Trace(t.Context(), &protocol.Trace{Kind: protocol.TraceOffset, Offset: 7})
	require.NoError(t, err)
	require.Empty(t, reply.Events, "the empty frame that ends the gap is no message")
}
