package checkpoint

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
)

// part appends b as a part.
func part(dst []byte, b string) []byte {
	return AppendPart(dst, func(dst []byte) []byte { return append(dst, b...) })
}

// written is a body of a version with everything in it that the version has.
func written(version uint8) []byte {
	if version == VersionOffsets {
		return append([]byte{VersionOffsets}, "offsets"...)
	}
	b := part([]byte{version}, "offsets")
	if version >= VersionOwners {
		b = AppendPart(b, func(dst []byte) []byte { return part(part(dst, "o1"), "o2") })
	}
	if version >= VersionRemoved {
		b = binary.BigEndian.AppendUint32(b, 2)
		b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, 7), 8)
	}
	b = append(binary.BigEndian.AppendUint32(b, 9), 1)
	b = part(b, "book")
	b = binary.BigEndian.AppendUint32(b, 1)
	b = part(part(b, "subscription"), "queue")
	if version >= VersionProducers {
		b = part(b, "producers")
	}
	if version >= VersionDated {
		b = binary.BigEndian.AppendUint64(b, 77)
	}
	return b
}

func TestBodiesOfEveryVersionAreRead(t *testing.T) {
	for version := uint8(VersionOffsets); version <= VersionDated; version++ {
		want := Body{Offsets: []byte("offsets")}
		if version >= VersionViews {
			want.Newest, want.Expires, want.Book = 9, true, []byte("book")
			want.Queues = []Queue{{Subscription: []byte("subscription"), State: []byte("queue")}}
		}
		if version >= VersionOwners {
			want.Owners = [][]byte{[]byte("o1"), []byte("o2")}
		}
		if version >= VersionProducers {
			want.Producers = []byte("producers")
		}
		if version >= VersionRemoved {
			want.Removed = []uint32{7, 8}
		}
		if version >= VersionDated {
			want.At = 77
		}
		got, err := Read(written(version))
		require.NoError(t, err)
		require.Equal(t, want, got, "version %d", version)
	}
	require.Equal(t, []byte{VersionDated}, AppendHead(nil))
}

func TestBodiesThatAreCutLongerOrNewerAreRefused(t *testing.T) {
	for version := uint8(VersionViews); version <= VersionDated; version++ {
		b := written(version)
		for n := range b {
			_, err := Read(b[:n])
			require.ErrorIs(t, err, ErrFormat, "version %d, %d of %d bytes", version, n, len(b))
		}
		_, err := Read(append(b, 0))
		require.ErrorIs(t, err, ErrFormat)
	}
	_, err := Read([]byte{VersionNewest + 1})
	require.ErrorIs(t, err, ErrFormat)
}

func FuzzRead(f *testing.F) {
	for version := uint8(0); version <= VersionNewest+1; version++ {
		f.Add(written(version))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		body, err := Read(b)
		if err != nil {
			require.ErrorIs(t, err, ErrFormat)
			return
		}
		if got := len(body.Queues) + len(body.Owners) + len(body.Removed); got > len(b) {
			t.Fatalf("%d items out of %d bytes", got, len(b))
		}
	})
}
