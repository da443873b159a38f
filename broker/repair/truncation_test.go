package repair

import (
	"encoding/json"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
)

func TestRepairLeavesAnInterruptedTruncationToTheBroker(t *testing.T) {
	_, f := fixture(t)
	delete(f, ends.Name) // the truncation has lowered the end in it
	last := f.wal(3)
	cut := tearSecondFrame(f[last])
	disk := f.disk(t)
	dir := path.Dir(last)
	name := path.Join(dir, manifest.Name)
	var m manifest.Manifest
	body, _, err := sealed.Read(disk, name, manifest.Kind, manifest.Version)
	require.NoError(t, err)
	require.NoError(t, m.Decode(body))
	m.CutTo = &cut
	body, err = json.Marshal(&m)
	require.NoError(t, err)
	require.NoError(t, disk.Remove(name))
	require.NoError(t, sealed.WriteFile(disk, name, sealed.Encode(manifest.Kind, storage.Version, body)))
	require.Empty(t, planOf(t, disk).Findings)

	require.NoError(t, disk.Remove(f.wal(1))) // the repair of this loss writes the manifest
	require.NoError(t, planOf(t, disk).Apply(t.Context()))
	topic, err := openBroker(t, disk, now).Topic("t")
	require.NoError(t, err)
	require.Equal(t, []uint64{0, 1, 2, 3, 8, 9, 10, 11}, read(t, topic.Partitions()[1], false)[:8])
	file, err := disk.Stat(last)
	require.NoError(t, err)
	require.Equal(t, cut, file.Size)
}

// tearSecondFrame makes a hole of the second frame of a segment, and lets the third say that it was durable. It returns
// the position of the hole.
func tearSecondFrame(segment []byte) int64 {
	second := protocol.HeaderOf(segment).FrameSize()
	third := second + protocol.HeaderOf(segment[second:]).FrameSize()
	clear(segment[second:third])
	h := protocol.HeaderOf(segment[third:])
	f := protocol.Frame(segment[third:][:h.FrameSize()])
	stamp := protocol.Stamp{Timestamp: h.Timestamp(), Offset: h.Offset(), Index: f.Index(), Term: f.Term(), SettledLag: 1}
	stamp.Apply(f)
	return int64(second)
}
