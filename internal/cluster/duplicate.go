package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// duplicateFile marks a directory that was started while another process ran as the same member. Without it, a
// supervisor would restart the copy until the original happens to be down. It holds the reason as text.
const duplicateFile = "DUPLICATE"

// ErrDuplicate is why the copy of a running member does not run.
var ErrDuplicate = errors.New("this data directory is a copy of that of a running member. To add a node, start with an empty directory and --join. " +
	"To use the copy, stop the original for good or move to a network that does not reach its cluster, and delete the file " + duplicateFile + " in the data directory")

// refuseDuplicate returns ErrDuplicate for a directory that was found to be a copy.
func refuseDuplicate(disk vfs.FS) error {
	_, err := disk.Stat(duplicateFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fmt.Errorf("an earlier start found that %w", ErrDuplicate)
}

// yield stops this node, because the process at addr is the same member. The connections are closed already.
func (n *Node) yield(addr string) {
	cause := n.markDuplicate(addr)
	n.log.Error("this node is refused", "error", cause)
	n.options.Duplicate(cause)
}

// markDuplicate records that the process at addr is the same member, and returns the ErrDuplicate that says so.
func (n *Node) markDuplicate(addr string) error {
	cause := fmt.Errorf("member %s already runs at %s: %w", n.self, addr, ErrDuplicate)
	err := sealed.WriteFile(n.options.Disk, duplicateFile, []byte(cause.Error()+"\n"))
	if err == nil {
		err = n.options.Disk.SyncDir(".")
	}
	if err != nil {
		n.log.Warn("cannot mark the data directory as a copy", "error", err)
	}
	return cause
}

// confirmDuplicate returns ErrDuplicate if a refusal at the start names another process of this member, and that process
// proves it.
func (n *Node) confirmDuplicate(ctx context.Context, refusal error) error {
	e, ok := errors.AsType[*protocol.Error](refusal)
	if !ok || e.Code != protocol.Exists || e.Setting == "" || n.started.Load() {
		return nil
	}
	if node, err := peer.Identify(ctx, n.options.peer(0, n.self), e.Setting); err != nil || node != n.self {
		return nil
	}
	return n.markDuplicate(e.Setting)
}
