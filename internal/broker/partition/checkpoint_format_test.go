package partition

import (
	"encoding/binary"
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// part appends b as a part.
func part(dst []byte, b string) []byte {
	return AppendCheckpointPart(dst, func(dst []byte) []byte { return append(dst, b...) })
}

// written is a body of a version with everything in it that the version has.
func written(version uint8) []byte {
	if version == CheckpointOffsets {
		return append([]byte{CheckpointOffsets}, "offsets"...)
	}
	b := part([]byte{version}, "offsets")
	if version >= CheckpointOwners {
		b = AppendCheckpointPart(b, func(dst []byte) []byte { return part(part(dst, "o1"), "o2") })
	}
	if version >= CheckpointRemoved {
		b = binary.BigEndian.AppendUint32(b, 2)
		b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, 7), 8)
	}
	b = append(binary.BigEndian.AppendUint32(b, 9), 1)
	b = part(b, "book")
	b = binary.BigEndian.AppendUint32(b, 1)
	b = part(part(b, "subscription"), "queue")
	if version >= CheckpointProducers {
		b = part(b, "producers")
	}
	if version >= CheckpointDated {
		b = binary.BigEndian.AppendUint64(b, 77)
	}
	return b
}

func TestBodiesOfEveryVersionAreRead(t *testing.T) {
	for version := uint8(CheckpointOffsets); version <= CheckpointDated; version++ {
		want := CheckpointBody{Offsets: []byte("offsets")}
		if version >= CheckpointViews {
			want.Newest, want.Expires, want.Book = 9, true, []byte("book")
			want.Queues = []CheckpointQueue{{Subscription: []byte("subscription"), State: []byte("queue")}}
		}
		if version >= CheckpointOwners {
			want.Owners = [][]byte{[]byte("o1"), []byte("o2")}
		}
		if version >= CheckpointProducers {
			want.Producers = []byte("producers")
		}
		if version >= CheckpointRemoved {
			want.Removed = []uint32{7, 8}
		}
		if version >= CheckpointDated {
			want.At = 77
		}
		got, err := ReadCheckpoint(written(version))
		require.NoError(t, err)
		require.Equal(t, want, got, "version %d", version)
	}
	require.Equal(t, []byte{CheckpointDated}, AppendCheckpointHead(nil))
}

func TestBodiesThatAreCutLongerOrNewerAreRefused(t *testing.T) {
	for version := uint8(CheckpointViews); version <= CheckpointDated; version++ {
		b := written(version)
		for n := range b {
			_, err := ReadCheckpoint(b[:n])
			require.ErrorIs(t, err, ErrCheckpointFormat, "version %d, %d of %d bytes", version, n, len(b))
		}
		_, err := ReadCheckpoint(append(b, 0))
		require.ErrorIs(t, err, ErrCheckpointFormat)
	}
	_, err := ReadCheckpoint([]byte{CheckpointNewest + 1})
	require.ErrorIs(t, err, ErrCheckpointFormat)
}

func FuzzRead(f *testing.F) {
	for version := uint8(0); version <= CheckpointNewest+1; version++ {
		f.Add(written(version))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		body, err := ReadCheckpoint(b)
		if err != nil {
			require.ErrorIs(t, err, ErrCheckpointFormat)
			return
		}
		if got := len(body.Queues) + len(body.Owners) + len(body.Removed); got > len(b) {
			t.Fatalf("%d items out of %d bytes", got, len(b))
		}
	})
}

// trimmedBody is a checkpoint of version 8, without groups, queues or producers.
const trimmedBody = "0800000004000000000000000000000000000000000000000009020000000000000000000000000000000680000000000000000000000003e800000018000000000000010200000000000003040000000000000506"

func TestACheckpointCarriesTheLastTrim(t *testing.T) {
	p := openPartition(t)
	want := protocol.TrimRecord{Start: 0x0102, Keep: 0x0304, Explicit: 0x0506}
	st := p.lockState()
	defer p.unlockState()
	require.EqualValues(t, CheckpointDated, p.checkpoint()[0], "without a TRIM record the version stays 7")
	st.trim = want
	require.Equal(t, trimmedBody, hex.EncodeToString(p.checkpoint()))

	st.trim = protocol.TrimRecord{}
	body, err := hex.DecodeString(trimmedBody)
	require.NoError(t, err)
	_, err = p.restoreCheckpoint(body)
	require.NoError(t, err)
	require.Equal(t, want, st.trim)
	for n := range body {
		_, err := ReadCheckpoint(body[:n])
		require.ErrorIs(t, err, ErrCheckpointFormat)
	}
}
