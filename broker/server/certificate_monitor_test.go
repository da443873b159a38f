package server_test

import (
	"crypto/tls"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestAnApplicationsVerifyConnectionRefusesClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ca := tlstest.NewAuthority(t, "ca")
		config := ca.Issue("broker").Trusting(ca)
		config.VerifyConnection = func(state tls.ConnectionState) error {
			if state.PeerCertificates[0].Subject.CommonName != "shop" {
				return errors.New("only the shop may connect")
			}
			return nil
		}
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.TLS = config }})

		shop := dialTLS(t, b.Addr(), ca.Issue("shop").Trusting(ca))
		shop.must(shop.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))

		other := dialTLS(t, b.Addr(), ca.Issue("other").Trusting(ca))
		_, err := io.ReadAll(other.nc) // in TLS 1.3 the refusal follows the client's handshake
		require.ErrorContains(t, err, "bad certificate")
	})
}

func TestACertificateIsMonitoredOnlyWhileItIsConnected(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ca := tlstest.NewAuthority(t, "ca")
		config := ca.Issue("broker").Trusting(ca)
		var checks atomic.Int64 // each check asks for the current authorities
		config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			checks.Add(1)
			return nil, nil
		}
		monitored := func() bool {
			synctest.Wait()
			checks.Store(0)
			testenv.Sleep(3 * time.Second)
			return checks.Load() > 0
		}
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.TLS = config }})

		p := dialTLS(t, b.Addr(), ca.Issue("shop").Trusting(ca))
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		require.True(t, monitored())
		require.NoError(t, p.nc.Close())
		require.False(t, monitored())
	})
}
