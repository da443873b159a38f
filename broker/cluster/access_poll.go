package cluster

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// A node whose disk is full or stalled cannot follow the metadata log, but it still logs clients in and forwards their
// requests. So that revocations reach it, every node asks the metadata leader for newer users and rules, and keeps them
// in memory until its log has caught up.

const accessPollInterval = time.Second

// enforcedAccess is the version of the users and rules that the guard applies.
type enforcedAccess struct {
	mu      sync.Mutex // held while an override begins or ends
	version uint64
}

// pollAccess asks the metadata leader for newer users and rules once per accessPollInterval, until the node closes. It
// pauses while this node has an offline edit that it has yet to propose.
func (n *Node) pollAccess() {
	for n.options.Auth && concurrent.Sleep(n.life, accessPollInterval) == nil {
		if n.edited.Load() {
			continue
		}
		if err := n.overrideAccess(n.askNewerAccess()); err != nil {
			n.log.Error("cannot read the users and rules of the metadata leader", "error", err)
		}
	}
}

// askNewerAccess asks the metadata leader for a table of users and rules that is newer than the one that this node
// enforces or received when it joined. It returns the zero value if the leader has nothing newer, or does not answer.
func (n *Node) askNewerAccess() meta.Access {
	n.enforced.mu.Lock()
	version := max(n.enforced.version, n.bootstrap.Access.Version)
	n.enforced.mu.Unlock()
	ctx, cancel := context.WithTimeout(n.life, accessTimeout)
	defer cancel()
	reply, err := n.askLeader(ctx, meta.Group, nodeop.Access, binary.BigEndian.AppendUint64(nil, version))
	if err != nil || len(reply) <= 8 {
		return meta.Access{}
	}
	return meta.Access{Version: binary.BigEndian.Uint64(reply), Table: reply[8:]}
}

// serveAccess replies with the users and rules if they are newer than the caller's version. It need not confirm its
// leadership, because whatever a node has applied is committed.
func (n *Node) serveAccess(_ context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	if len(request) != 8 {
		return nil, errMalformed
	}
	var current meta.Access
	n.read(func(s *meta.State) { current = s.Access() })
	if current.Version <= binary.BigEndian.Uint64(request) {
		return nil, nil
	}
	return append(binary.BigEndian.AppendUint64(nil, current.Version), current.Table...), nil
}

// overrideAccess enforces a table of users and rules that came directly from the metadata leader, in memory only. It
// ignores a table that is not newer than the one in force, or older than the one in this node's metadata.
func (n *Node) overrideAccess(access meta.Access) error {
	n.enforced.mu.Lock()
	defer n.enforced.mu.Unlock()
	var logged uint64 // the guard may have it already, or may be stuck storing it
	n.read(func(s *meta.State) { logged = s.Access().Version })
	if access.Version <= n.enforced.version || access.Version < logged {
		return nil
	}
	n.enforced.version = access.Version
	return n.options.Guard.Override(access.Table)
}

// installAccess stores a table of users and rules that came from the metadata log. The node may be enforcing an
// override, which is a table that pollAccess fetched ahead of the log. The override ends once the log has reached its
// version, and stays in force until then.
func (n *Node) installAccess(access meta.Access) error {
	err := n.options.Guard.Install(access.Table)
	n.enforced.mu.Lock()
	defer n.enforced.mu.Unlock()
	if access.Version >= n.enforced.version {
		n.enforced.version = access.Version
		n.options.Guard.EndOverride()
	}
	return err
}
