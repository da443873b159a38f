package checkpoint_test

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
)

// part appends b as a part.
func part(dst []byte, b string) []byte {
	return checkpoint.AppendPart(dst, func(dst []byte) []byte { return append(dst, b...) })
}

// written is a body of a version with everything in it that the version has.
func written(version uint8) []byte {
	if version == checkpoint.VersionOffsets {
		return append([]byte{checkpoint.VersionOffsets}, "offsets"...)
	}
	b := part([]byte{version}, "offsets")
	if version >= checkpoint.VersionOwners {
		b = checkpoint.AppendPart(b, func(dst []byte) []byte { return part(part(dst, "o1"), "o2") })
	}
	if version >= checkpoint.VersionRemoved {
		b = binary.BigEndian.AppendUint32(b, 2)
		b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, 7), 8)
	}
	b = append(binary.BigEndian.AppendUint32(b, 9), 1)
	b = part(b, "book")
	b = binary.BigEndian.AppendUint32(b, 1)
	b = part(part(b, "subscription"), "queue")
	if version >= checkpoint.VersionProducers {
		b = part(b, "producers")
	}
	if version >= checkpoint.VersionDated {
		b = binary.BigEndian.AppendUint64(b, 77)
	}
	return b
}

func TestBodiesOfEveryVersionAreRead(t *testing.T) {
	for version := uint8(checkpoint.VersionOffsets); version <= checkpoint.VersionDated; version++ {
		want := checkpoint.Body{Offsets: []byte("offsets")}
		if version >= checkpoint.VersionViews {
			want.Newest, want.Expires, want.Book = 9, true, []byte("book")
			want.Queues = []checkpoint.Queue{{Subscription: []byte("subscription"), State: []byte("queue")}}
		}
		if version >= checkpoint.VersionOwners {
			want.Owners = [][]byte{[]byte("o1"), []byte("o2")}
		}
		if version >= checkpoint.VersionProducers {
			want.Producers = []byte("producers")
		}
		if version >= checkpoint.VersionRemoved {
			want.Removed = []uint32{7, 8}
		}
		if version >= checkpoint.VersionDated {
			want.At = 77
		}
		got, err := checkpoint.Read(written(version))
		require.NoError(t, err)
		require.Equal(t, want, got, "version %d", version)
	}
	require.Equal(t, []byte{checkpoint.VersionDated}, checkpoint.AppendHead(nil))
}

func TestBodiesThatAreCutLongerOrNewerAreRefused(t *testing.T) {
	for version := uint8(checkpoint.VersionViews); version <= checkpoint.VersionDated; version++ {
		b := written(version)
		for n := range b {
			_, err := checkpoint.Read(b[:n])
			require.ErrorIs(t, err, checkpoint.ErrFormat, "version %d, %d of %d bytes", version, n, len(b))
		}
		_, err := checkpoint.Read(append(b, 0))
		require.ErrorIs(t, err, checkpoint.ErrFormat)
	}
	_, err := checkpoint.Read([]byte{checkpoint.VersionNewest + 1})
	require.ErrorIs(t, err, checkpoint.ErrFormat)
}

func FuzzRead(f *testing.F) {
	for version := uint8(0); version <= checkpoint.VersionNewest+1; version++ {
		f.Add(written(version))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		body, err := checkpoint.Read(b)
		if err != nil {
			require.ErrorIs(t, err, checkpoint.ErrFormat)
			return
		}
		if got := len(body.Queues) + len(body.Owners) + len(body.Removed); got > len(b) {
			t.Fatalf("%d items out of %d bytes", got, len(b))
		}
	})
}
