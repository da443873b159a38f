package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
)

// CheckRejoin returns why this node, started again with these credentials, could not connect to a member that is up.
func (n *Node) CheckRejoin(ctx context.Context, c peer.Credentials) error {
	if n.fit(n.self) { // a bad disk may not answer, and the restart may be its remedy
		if _, _, err := readIdentity(n.options.Disk); err != nil {
			return fmt.Errorf("this node would not start again, because it cannot read its identity: %w", err)
		}
	}
	members := n.peers()
	failures := make([]error, len(members))
	var handshakes sync.WaitGroup
	for i, m := range members {
		handshakes.Go(func() {
			if err := n.net.TryCredentials(ctx, m.ID, c); err != nil {
				failures[i] = fmt.Errorf("after a restart, this node could not connect to %s: %w", m.Name(), explainHangUp(err))
			}
		})
	}
	handshakes.Wait()
	return cmp.Or(failures...)
}

// explainHangUp adds the likely cause if a member closed the connection without giving a reason.
func explainHangUp(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("%w; if you are turning TLS between nodes on or off, first restart every node with cluster.tls_mode = optional", err)
	}
	return err
}
