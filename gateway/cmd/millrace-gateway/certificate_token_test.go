package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/access"
)

func TestCertificateTokenIsCheckedAndReadAgain(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	_, err := new(gateway).certificateToken(file)
	require.ErrorContains(t, err, "needs --listen-client-ca")

	require.NoError(t, os.WriteFile(file, nil, 0o600))
	read, err := (&gateway{listenCA: "ca.pem"}).certificateToken(file)
	require.ErrorContains(t, err, "a token is")

	want := access.FormatToken("id", [access.TokenBytes]byte{})
	require.NoError(t, os.WriteFile(file, []byte(want+"\n"), 0o600))
	token, err := read()
	require.NoError(t, err)
	require.Equal(t, want, token)
}
