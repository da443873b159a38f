package textfile_test

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/textfile"
)

func TestBlocksAfterAByteOrderMarkAreRead(t *testing.T) {
	const block = "\ufeff-----BEGIN CERTIFICATE-----\r\nYQ==\r\n-----END CERTIFICATE-----\r\n"
	file := filepath.Join(t.TempDir(), "chain.pem")
	require.NoError(t, os.WriteFile(file, []byte(block+block), 0o600))
	rest, err := textfile.ReadPEM(file)
	require.NoError(t, err)
	for range 2 {
		var b *pem.Block
		b, rest = pem.Decode(rest)
		require.NotNil(t, b)
		require.Equal(t, "a", string(b.Bytes))
	}
}
