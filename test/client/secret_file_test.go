package client_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func secretFile(t *testing.T, contents string) string {
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte(contents), 0o600))
	return file
}

func TestSecretFilesAreDecoded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		wide := func(ascii string) string { return "\xff\xfe" + strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }
		root := open(t, b.Addr(), client.UserFile("root", secretFile(t, wide("root's\r\n"))))
		token, _, err := root.NewToken(t.Context(), "root", time.Time{})
		require.NoError(t, err)
		open(t, b.Addr(), client.TokenFile(secretFile(t, "\ufeff"+token+" \t\r\n")))
		open(t, b.Addr(), client.TokenFile(secretFile(t, wide(token))))
		open(t, b.Addr(), client.UserFile("root", secretFile(t, "\ufeffroot's\r\n")))
	})
}
