package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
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

// yield stops this node, because its data directory is a copy of that of the member running at addr. It marks the
// directory so that it does not start again. The network calls it after closing all connections.
func (n *Node) yield(addr string) {
	cause := n.markDuplicate(addr)
	n.log.Error("this node is refused", "error", cause)
	n.options.Duplicate(cause)
}

// markDuplicate writes duplicateFile, so that this copy of a running member's directory refuses to start again. addr is
// where the original runs. It returns an ErrDuplicate with that address, even if the file cannot be written.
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

// confirmDuplicate examines a refusal that this node got while starting. If the refusal says that the same member
// already runs elsewhere, its Setting field has that address. A refusal is no proof, so confirmDuplicate asks the
// address itself. If the member answers there, it marks this directory as a copy and returns ErrDuplicate; otherwise it
// returns nil.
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
