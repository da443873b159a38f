package certs

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Opening the pipe would block, because it has no writer.
func TestANamedPipeIsNotRead(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "certificate")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	require.Empty(t, CheckExpiry([]ExpirySource{ChainFile("chain", pipe), Bundle("bundle", pipe)}, nil).Deadlines)
}
