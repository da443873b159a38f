package textfile_test

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestKeyPairsAsAuthoritiesDeliverThem(t *testing.T) {
	file := func(text string) string {
		name := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	ca := tlstest.NewAuthority(t, "ca")
	node := ca.Issue("node")
	leaf, issuer := encode("CERTIFICATE", node.Leaf.Raw), encode("CERTIFICATE", ca.Leaf.Raw)

	pair, err := textfile.LoadKeyPair(file(strings.TrimSpace(leaf)+"\ufeff"+issuer), node.File())
	require.NoError(t, err)
	require.Equal(t, [][]byte{node.Leaf.Raw, ca.Leaf.Raw}, pair.Certificate)

	pair, err = textfile.LoadKeyPair(file(string(node.Leaf.Raw)), node.File())
	require.NoError(t, err)
	require.Equal(t, [][]byte{node.Leaf.Raw}, pair.Certificate)

	_, err = textfile.LoadKeyPair(file(issuer+leaf), node.File())
	require.ErrorContains(t, err, "must be the first")
	_, err = textfile.LoadKeyPair(file(leaf), file(encode("ENCRYPTED PRIVATE KEY", []byte("x"))))
	require.ErrorContains(t, err, "has a passphrase")
	_, err = textfile.LoadKeyPair(file(issuer), node.File())
	require.ErrorContains(t, err, "does not match")
}
