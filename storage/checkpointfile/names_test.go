package checkpointfile

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// version is that of the newest format.
const version = 3

func TestCheckpointBelongsToOneLog(t *testing.T) {
	m := vfs.NewMem()
	require.NoError(t, (&File{Rest: []byte("body\nof two lines")}).Write(m, "topics/a.1/0", Name(7)))
	body, err := Load(m, "topics/a.1/0", Name(7))
	require.NoError(t, err)
	require.Equal(t, "body\nof two lines", string(body))
	for _, dir := range []string{"topics/a.1/1", "topics/a.2/0", ""} {
		_, err = Load(m, dir, Name(7))
		require.ErrorAs(t, err, new(*sealed.Error))
		require.ErrorContains(t, err, `is a checkpoint of "topics/a.1/0"`)
	}
}

func TestCheckpointIsAcceptedByAPathSuffix(t *testing.T) {
	m := vfs.NewMem()
	require.NoError(t, (&File{Rest: []byte("body")}).Write(m, "topics/a.1/0", Name(7)))
	for dir, own := range map[string]bool{".": true, "0": true, "a.1/0": true, "1/0": false, "10": false} {
		_, err := Load(m, dir, Name(7))
		require.Equal(t, own, err == nil, dir)
	}
}

func TestCheckpointsMoveWithTheirLog(t *testing.T) {
	m := vfs.NewMem()
	require.NoError(t, (&File{Rest: []byte("seven")}).Write(m, "topics/a.1/0", Name(7)))
	require.NoError(t, (&File{Rest: []byte("of another one")}).Write(m, "topics/b.2/0", Name(8)))
	require.NoError(t, sealed.Write(m, Name(9), kind, 1, []byte("nine")))
	for range 2 { // a second time changes nothing
		require.NoError(t, Move(m, "topics/a.1/0", "topics/c.3/0"))
		for index, want := range map[uint64]string{7: "seven", 8: "", 9: "nine"} {
			body, err := Load(m, "topics/c.3/0", Name(index))
			require.Equal(t, want, string(body))
			require.Equal(t, want == "", err != nil)
		}
	}
	files, err := m.ReadDir(".")
	require.NoError(t, err)
	require.Len(t, files, 3)
	require.NoError(t, sealed.Write(m, Name(10), kind, version+1, nil))
	require.ErrorIs(t, Move(m, "topics/a.1/0", "topics/c.3/0"), sealed.ErrNewer)
}

func TestCheckpointsOfFormat1AreAccepted(t *testing.T) {
	file, err := Decode("topics/a.1/0", Name(7), sealed.Encode(kind, 1, []byte("body")))
	require.NoError(t, err)
	require.Equal(t, "body", string(file.Rest))
	_, err = Decode("topics/a.1/0", Name(7), sealed.Encode(kind, version+1, []byte("body")))
	require.ErrorIs(t, err, sealed.ErrNewer)
}

func TestCheckpointNamesAreParsedStrictly(t *testing.T) {
	m := vfs.NewMem()
	for _, name := range []string{Name(3), Name(20), "3.state", Name(3) + ".prev", Name(4) + ".tmp", "00000000000000000001-0.wal"} {
		require.NoError(t, sealed.WriteFile(m, name))
	}
	indexes, err := List(m)
	require.NoError(t, err)
	require.Equal(t, []uint64{20, 3}, indexes)
}
