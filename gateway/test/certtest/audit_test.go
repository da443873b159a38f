package certtest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestACertificateIsAuditedOnlyWithItsKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		for name, connect := range map[string]func(*tlstest.Issued) publish{
			"native": func(c *tlstest.Issued) publish { return e.native(client.TLS(c.Trusting(e.ca))) },
			"HTTP":   func(c *tlstest.Issued) publish { return e.http(c, "") },
			"Kafka":  func(c *tlstest.Issued) publish { return e.kafka(c) },
		} {
			certificate := e.ca.Issue("root")
			fingerprint := certs.Fingerprint(certificate.Leaf)
			copied := *certificate
			copied.PrivateKey = e.ca.Issue("other").PrivateKey
			require.Error(t, connect(&copied).try(), name)
			require.NotContains(t, e.log.String(), fingerprint, name)

			require.NoError(t, connect(certificate).try(), name)
			require.Equal(t, 1, strings.Count(e.log.String(), `what="client certificate CN=root" on=`+fingerprint), name)
		}
	})
}

// A gateway passes on the certificate of a client that logs in with its own token. Any client could claim the same.
func TestAReportedCertificateLeavesItsHoldersRecord(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		certificate := e.ca.Issue("host")
		on := " on=" + certs.Fingerprint(certificate.Leaf)
		must(e.sqs(certificate).ListQueues(t.Context(), nil))
		require.Contains(t, e.log.String(), `what="client certificate CN=host, reported by a connection of user root"`+on)
		require.NotContains(t, e.log.String(), `what="client certificate CN=host"`+on)

		require.NoError(t, e.native(client.Token(e.token), client.TLS(certificate.Trusting(e.ca))).try())
		require.Contains(t, e.log.String(), `what="client certificate CN=host"`+on)
	})
}
