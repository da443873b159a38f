package backup

import (
	"encoding/json"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
)

func TestWhatAnInterruptedTruncationHasLeftIsNoDamage(t *testing.T) {
	requireEndAtTruncation(t, tearSecondFrame)
}

func TestIntactFramesAfterAnInterruptedTruncationAreNotCopied(t *testing.T) {
	requireEndAtTruncation(t, func(segment []byte) int64 { return int64(protocol.HeaderOf(segment).FrameSize()) })
}

// requireEndAtTruncation backs up a log that was being truncated after the first frame of its last segment. interrupt
// may change that segment, and returns the size to which it was being truncated.
func requireEndAtTruncation(t *testing.T, interrupt func(segment []byte) int64) {
	l := startLog(t)
	l.append(28)
	var cut int64
	changed(t, l.disk, path.Join(l.dir, "00000000000000000024-3.wal"), func(b []byte) {
		cut = interrupt(b)
	})
	name := path.Join(l.dir, manifest.Name)
	var m manifest.Manifest
	body, _, err := sealed.Read(l.disk, name, manifest.Kind, manifest.Version)
	require.NoError(t, err)
	require.NoError(t, m.Decode(body))
	m.CutTo = &cut
	body, err = json.Marshal(&m)
	require.NoError(t, err)
	require.NoError(t, l.disk.Remove(name))
	require.NoError(t, sealed.WriteFile(l.disk, name, sealed.Encode(manifest.Kind, storage.Version, body)))

	archive, report, err := backUp(t, l.disk, func() time.Time { return time.Unix(0, l.now()) }, false)
	require.NoError(t, err)
	require.EqualValues(t, 25, report.Partitions[0].End)
	_, _, err = unpack(t, archive, false)
	require.NoError(t, err)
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
