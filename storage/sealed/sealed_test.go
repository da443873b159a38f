package sealed

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestWriteRefusesAFileTooLargeToRead(t *testing.T) {
	m := vfs.NewMem()
	require.NoError(t, Write(m, "F", "kind", 1, []byte("old")))
	var refused *Error
	require.ErrorAs(t, Write(m, "F", "kind", 1, make([]byte, maxBytes)), &refused)
	body, _, err := Read(m, "F", "kind", 1)
	require.NoError(t, err)
	require.Equal(t, "old", string(body))
	_, err = m.Stat("F.tmp")
	require.Error(t, err)
}
