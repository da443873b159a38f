package serve

import (
	"crypto/x509"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestACertificateWithoutTheAdvertisedHostIsReported(t *testing.T) {
	ca := tlstest.NewAuthority(t, "root")
	cert := ca.Issue("node", func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = []string{"*.mq.test"}, nil }).File()
	const member = "listen.peer = 127.0.0.1:7656\n"
	for _, c := range []struct{ settings, missing string }{
		{"", ""},
		{member + "cluster.advertise_client = a.mq.test:7654", ""},
		{member + "cluster.advertise_client = other.test:7654", "other.test"},
		{member + "listen.client = localhost:7654", "localhost"},
		{member + "cluster.tls_names = *.mq.test\ncluster.tls_ca = " + ca.File(), "127.0.0.1"},
	} {
		cfg, err := config.Load(config.Sources{Text: fmt.Appendf(nil, "tls.cert = %s\ntls.key = %s\n%s", cert, cert, c.settings)})
		require.NoError(t, err)
		_, sources, err := readAsAtStart(cfg, nil)
		require.NoError(t, err)
		status := certs.CheckExpiry(sources, nil)
		require.Empty(t, status.Invalid)
		if c.missing == "" {
			require.Empty(t, status.Misnamed)
		} else {
			require.Contains(t, fmt.Sprint(status.Notices(false)), "not valid for the advertised host "+c.missing+",")
		}
	}
}
