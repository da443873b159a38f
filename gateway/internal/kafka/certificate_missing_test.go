package kafka

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestNoCertificateLoginIsTriedForAClientWithoutOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		_, overTLS := e.acceptCertificate("ann", tls.NoClientCert)
		require.NoError(t, e.native.PutRule(t.Context(), mayCertify("")))
		before := len(e.logged())
		require.NoError(t, e.produceOne(e.franz(overTLS, withSCRAM("ann", annsPassword)), "orders"))
		require.Error(t, e.franz(overTLS).Ping(t.Context()))
		require.NotContains(t, e.logged()[before:], "certificate")
	})
}
