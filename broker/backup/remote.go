package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// maxList bounds a node's list of files, in bytes.
const maxList = 1 << 30

// openRemote presents the files that a cluster's nodes hold for a backup as one data directory. It fetches each node's
// list of files, which includes the content of small ones; the others are read from the node on demand. It also returns
// the node that has each directory.
func openRemote(ctx context.Context, cl rpc.Asker, held *adminwire.Backup) (*virtualTree, map[string]uint64, error) {
	tree, err := newVirtualTree()
	if err != nil {
		return nil, nil, err
	}
	nodes, batch := map[string]uint64{}, &batchSize{1, readsAtOnce}
	read := func(m adminwire.BackupRead) (string, error) {
		var reply adminwire.BackupData
		err := cl.Ask(ctx, protocol.OpBackupRead, "", &m, &reply)
		return reply.Data, err
	}
	for _, node := range held.Nodes {
		// Read the node's list of files in chunks, and add each file to the tree.
		var text []byte
		for more := true; more && len(text) < maxList; {
			chunk, err := read(adminwire.BackupRead{Backup: held.ID, Node: node, Position: uint64(len(text))})
			if err != nil {
				return nil, nil, err
			}
			text, more = append(text, chunk...), len(chunk) == adminwire.BackupChunk
		}
		var list []adminwire.BackupFile
		if err := json.Unmarshal(text, &list); err != nil {
			return nil, nil, fmt.Errorf("the list of files of node %016x: %w", node, err)
		}
		for i, f := range list {
			nodes[path.Dir(f.Name)] = node
			// File 0 is the list itself.
			request := adminwire.BackupRead{Backup: held.ID, Node: node, File: uint32(i) + 1}
			open := func(empty vfs.File) (vfs.File, error) { return &remoteFile{empty, f.Size, request, read, batch}, nil }
			if err := tree.add(f.Name, f.Data, open); err != nil {
				return nil, nil, err
			}
		}
	}
	// Remove the topics that were deleted during the cut, which have no file of settings.
	topics, err := tree.ReadDir(catalog.Root)
	for _, e := range topics {
		if dir := path.Join(catalog.Root, e.Name); err == nil && !backupfile.Exists(tree, path.Join(dir, catalog.File)) {
			err = tree.RemoveAll(dir)
		}
	}
	return tree, nodes, err
}

// errRebuilding ends the error of damage that a node has confirmed.
var errRebuilding = errors.New("the node has marked its replica, which is rebuilt if another one is sound (see millrace cluster status)")

// reportDamage asks the node that holds a damaged file to verify it, so that the node rebuilds its replica. failure is
// returned with errRebuilding added if the node confirms the damage, and otherwise with advice. Other errors, and
// damage in a backup that is not of a cluster, are returned unchanged.
func (m *snapshot) reportDamage(ctx context.Context, failure error) error {
	damage, ok := errors.AsType[*Damage](failure)
	if !ok || m.nodes == nil || ctx.Err() != nil {
		return failure
	}
	file, err := m.tree.Open(damage.File)
	if err != nil {
		return failure
	}
	defer func() { _ = file.Close() }() // it is in memory
	if remote, ok := file.(*remoteFile); ok && remote.confirmsDamage() {
		return fmt.Errorf("%w; %w", failure, errRebuilding)
	}
	return fmt.Errorf("%w; millrace cluster verify finds and rebuilds damaged replicas", failure)
}

// confirmsDamage asks the node to verify its file, and reports whether it found damage. The request has the file's end
// as its position, so that the node reads no data for it.
func (f *remoteFile) confirmsDamage() bool {
	m := f.request
	m.Action, m.Position = adminwire.BackupVerifyFile, uint64(f.size)
	reason, err := f.read(m)
	return err == nil && reason != ""
}

// remoteFile is a file that a node holds. The embedded file is empty.
type remoteFile struct {
	vfs.File
	size    int64
	request adminwire.BackupRead
	read    func(adminwire.BackupRead) (string, error)
	batch   *batchSize // shared by all files
}

// Size implements vfs.File.
func (f *remoteFile) Size() (int64, error) { return f.size, nil }

// readsAtOnce is the most chunks that are requested at a time.
const readsAtOnce = 17

// ReadAt implements vfs.File. It fetches the range from the node in chunks, several at once, and adapts their number to
// how long the last batch took.
func (f *remoteFile) ReadAt(p []byte, pos int64) (int, error) {
	n := int(max(0, min(int64(len(p)), f.size-pos)))
	for done := 0; done < n; {
		var errs [readsAtOnce]error
		var reads sync.WaitGroup
		began, sent := time.Now(), 0
		for i := 0; i < f.batch.chunks && done < n; i++ {
			sent++
			part, m := p[done:min(n, done+adminwire.BackupChunk)], f.request
			m.Position = uint64(pos) + uint64(done)
			done += len(part)
			reads.Go(func() {
				var chunk string
				// A chunk that is shorter than requested is an error.
				if chunk, errs[i] = f.read(m); copy(part, chunk) < len(part) && errs[i] == nil {
					errs[i] = io.ErrUnexpectedEOF
				}
			})
		}
		reads.Wait()
		f.batch.took(sent, time.Since(began))
		for _, err := range errs {
			if err != nil {
				return 0, err
			}
		}
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
