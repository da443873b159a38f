package cluster

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// accessTimeout bounds a change of users or rules.
const accessTimeout = 10 * time.Second

// changeAccess changes the table of users and rules by compare-and-set. When it returns, the change is in force on
// every node that this one can reach, unless that node needs longer than the election timeout to apply it.
func (n *Node) changeAccess(ctx context.Context, change func(*auth.Table) (*auth.Table, error)) error {
	ctx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	err := error(protocol.Fenced)
	for errors.Is(err, protocol.Fenced) {
		err = n.tryAccess(ctx, change)
	}
	if err == nil {
		n.awaitEverywhere(ctx, n.catalog.applied.Load(), n.options.ElectionTimeout)
	}
	return err
}

// tryAccess makes one attempt of changeAccess: it applies change to the current table, and proposes the result for that
// version. It fails with protocol.Fenced if the table has changed meanwhile. It may propose only the difference
// instead of the whole table.
func (n *Node) tryAccess(ctx context.Context, change func(*auth.Table) (*auth.Table, error)) error {
	if err := n.Sync(ctx); err != nil {
		return err
	}
	var current meta.Access
	n.read(func(s *meta.State) { current = s.Access() })
	text, isEdit, err := n.options.Guard.Plan(current.Table, change)
	if err != nil {
		return err
	}
	next := &meta.SetAccess{Version: current.Version, Table: text}
	if !isEdit {
		return n.Propose(ctx, meta.Command{SetAccess: next})
	}
	return n.Propose(ctx, meta.Command{EditAccess: next})
}

// withoutEdits returns a stored table of users and rules with any appended edits folded into it. The result has the
// format auth.Version, which a backup and a new member's directory use.
func withoutEdits(body []byte) ([]byte, error) {
	if _, edits := auth.SplitEdits(body); edits == nil {
		return body, nil
	}
	table, err := auth.Decode(body)
	if err != nil {
		return nil, err
	}
	return table.Encode()
}

// editedFile marks a member's ACCESS file as changed while the node was stopped. That is how a cluster gets its first
// admin, or a new password for its only one.
const editedFile = "ACCESS.edited"

// EditOffline lets an operator change users and rules on a stopped member, whose locked directory g was opened on. Only
// the cluster can commit such a change, so each one is stored locally and marked with editedFile. The node proposes the
// edited table at its next start.
func EditOffline(disk vfs.FS, g *guard.Guard) {
	g.Replicate(func(change func(*auth.Table) (*auth.Table, error)) error {
		table, err := change(g.Table())
		if err != nil {
			return err
		}
		body, err := table.Encode()
		if err != nil {
			return err
		}
		if err := sealed.WriteFile(disk, editedFile); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		return g.Install(body) // syncs the directory
	})
}

// proposeEdit proposes the table that was edited offline, as the successor of the version that this node had then. It
// is dropped if the cluster's table has changed since.
func (n *Node) proposeEdit(version uint64) {
	disk := n.options.Disk
	table, err := n.options.Guard.Table().Encode()
	if err == nil {
		err = errors.Join(disk.Remove(editedFile), disk.SyncDir(".")) // first, so that it is proposed at most once
	}
	if err == nil {
		err = n.Propose(n.life, meta.Command{SetAccess: &meta.SetAccess{Version: version, Table: table}})
	}
	if err != nil {
		n.log.Error("the offline change of users and rules was not adopted; stop this node and repeat it", "error", err)
	} else {
		n.log.Info("the offline change of users and rules is now the cluster's")
	}
	n.edited.Store(false)
	n.applier.wake()
}
