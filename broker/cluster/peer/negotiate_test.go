package peer

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func startWithModes(t *testing.T, dialer, acceptor string) *pair {
	config := MutualTLS(newTLS(t))
	return startPair(t, func(a, b *Options, _ []meta.Node) {
		for o, mode := range map[*Options]string{a: dialer, b: acceptor} {
			if mode != "off" {
				o.TLS, o.TLSOptional = config, mode == "optional"
			}
		}
	})
}

func TestOptionalTLSConnectsToEveryModeWithoutARefusal(t *testing.T) {
	for _, c := range []struct {
		dialer, acceptor string
		encrypted        bool
	}{
		{"off", "optional", false},
		{"optional", "off", false},
		{"optional", "optional", true},
		{"optional", "required", true},
		{"required", "optional", true},
	} {
		t.Run(c.dialer+" to "+c.acceptor, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := startWithModes(t, c.dialer, c.acceptor)
				sendMixed(t, p.a, vfs.NewMem(), p.notes)
				nc, err := p.a.Stream(t.Context(), 2)
				require.NoError(t, err)
				defer hangUp(nc)
				_, encrypted := nc.(*tls.Conn)
				require.Equal(t, c.encrypted, encrypted)

				_, node, err := Claimed(t.Context(), p.a.options, p.members[1].Peer)
				require.NoError(t, err)
				require.EqualValues(t, 2, node)
				require.Zero(t, p.a.Stats().Refused+p.b.Stats().Refused)
			})
		})
	}
}

func TestRequiredTLSRefusesPlaintextDespiteTheSecret(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startWithModes(t, "off", "required")
		require.ErrorContains(t, p.a.Why(2), "cluster.tls_mode")
		require.False(t, p.b.Up(1))
	})
}

func TestOptionalTLSStillNeedsTheSecret(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startWithModes(t, "off", "optional")
		_, err := join(t, Options{Self: 9, Dial: p.a.options.Dial}, p.members[1].Peer)
		require.ErrorIs(t, err, protocol.Unauthenticated)
	})
}

func TestOptionalTLSDoesNotHideAnUntrustedCertificate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, func(a, b *Options, _ []meta.Node) {
			a.TLS, a.TLSOptional = MutualTLS(newTLS(t)), true
			b.TLS, b.TLSOptional = MutualTLS(newTLS(t)), true
		})
		require.ErrorContains(t, p.a.Why(2), "unknown authority")
	})
}
