package access

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestRevokeSelectsOneCertificate(t *testing.T) {
	ca := tlstest.NewAuthority(t, "ca")
	shop := ca.Issue("shop")
	want := certs.Fingerprint(shop.Leaf)
	file := func(text string) string {
		name := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	windows := "\ufeff" + strings.ReplaceAll(shop.PEM(), "\n", "\r\n")
	for _, argument := range []string{want, strings.ToUpper(want), shop.File(), file(windows), file(ca.PEM() + shop.PEM())} {
		got, err := fingerprintOf(argument)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for argument, why := range map[string]string{
		want[:40]:                              "64 hex digits",
		"AB:CD":                                "neither a file",
		file(""):                               "has 0 certificates",
		file(shop.PEM() + ca.Issue("b").PEM()): "has 2 certificates",
		file(ca.PEM() + shop.PEM()[:100]):      "damaged",
	} {
		_, _, errs := run(t.TempDir(), "", "acl", "revoke", argument)
		require.Contains(t, errs, why)
	}
}
