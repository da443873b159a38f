package peer

import (
	"context"
	"crypto/tls"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// Credentials are the Options by which nodes accept or refuse each other.
type Credentials struct {
	Secrets     Secrets
	TLS         *tls.Config
	TLSOptional bool
	Auth        bool
}

// TryCredentials tests whether this node could connect to a member with other credentials, so that a configuration can
// be checked before a restart. It makes a separate handshake, and leaves the existing connections alone. Each side
// verifies the other, so one direction is enough. It returns nil for a member that is down, since nothing can be
// tested.
func (n *Net) TryCredentials(ctx context.Context, node meta.NodeID, c Credentials) error {
	k, s := n.link(node), n.session(node)
	if k == nil || s == nil {
		return nil
	}
	o := n.options
	o.Secrets = func() Secrets { return c.Secrets }
	o.TLS, o.TLSOptional, o.Auth = c.TLS, c.TLSOptional, c.Auth
	nc, _, err := k.connectAs(ctx, o, s.route, forProbe)
	if err != nil {
		return err
	}
	hangUp(nc)
	return nil
}
