package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"sync"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// remoteTree shows the files that the nodes of a cluster hold for a backup as one standalone data directory. Its
// names and small files are in memory, and the other files are read from their nodes.
type remoteTree struct {
	vfs.FS
	files map[string]*remoteFile
}

// maxList bounds a node's list of files, in bytes.
const maxList = 1 << 30

func openRemote(ctx context.Context, cl clusterinfo.Asker, held *clusterinfo.Backup) (*remoteTree, error) {
	tree := &remoteTree{vfs.NewMem(), map[string]*remoteFile{}}
	if err := tree.MkdirAll(catalog.Root); err != nil {
		return nil, err
	}
	read := func(m clusterinfo.BackupRead) (string, error) {
		var reply clusterinfo.BackupData
		err := cl.Ask(ctx, protocol.OpBackupRead, "", &m, &reply)
		return reply.Data, err
	}
	for _, node := range held.Nodes {
		var text []byte
		for more := true; more && len(text) < maxList; {
			chunk, err := read(clusterinfo.BackupRead{Backup: held.ID, Node: node, Position: uint64(len(text))})
			if err != nil {
				return nil, err
			}
			text, more = append(text, chunk...), len(chunk) == clusterinfo.BackupChunk
		}
		var list []clusterinfo.BackupFile
		if err := json.Unmarshal(text, &list); err != nil {
			return nil, fmt.Errorf("the list of files of node %016x: %w", node, err)
		}
		for i, f := range list {
			if err := errors.Join(tree.MkdirAll(path.Dir(f.Name)), sealed.WriteFile(tree.FS, f.Name, f.Data)); err != nil {
				return nil, err
			}
			if f.Data == nil {
				tree.files[f.Name] = &remoteFile{size: f.Size, read: read, request: clusterinfo.BackupRead{Backup: held.ID, Node: node, File: uint32(i) + 1}}
			}
		}
	}
	topics, err := tree.ReadDir(catalog.Root)
	for _, e := range topics {
		if dir := path.Join(catalog.Root, e.Name); err == nil && !backupfile.Exists(tree, path.Join(dir, catalog.File)) { // deleted during the cut
			err = tree.RemoveAll(dir)
		}
	}
	return tree, err
}

// Open implements vfs.FS.
func (t *remoteTree) Open(name string) (vfs.File, error) {
	f, err := t.FS.Open(name)
	if remote := t.files[name]; err == nil && remote != nil {
		opened := *remote
		opened.File = f
		return &opened, nil
	}
	return f, err
}

// remoteFile is a file that a node holds. The embedded file is empty.
type remoteFile struct {
	vfs.File
	size    int64
	request clusterinfo.BackupRead
	read    func(clusterinfo.BackupRead) (string, error)
}

// Size implements vfs.File.
func (f *remoteFile) Size() (int64, error) { return f.size, nil }

// readsAtOnce is how many chunks are requested at a time.
const readsAtOnce = 17

// ReadAt implements vfs.File.
func (f *remoteFile) ReadAt(p []byte, pos int64) (int, error) {
	n := int(max(0, min(int64(len(p)), f.size-pos)))
	for done := 0; done < n; {
		var errs [readsAtOnce]error
		var reads sync.WaitGroup
		for i := 0; i < readsAtOnce && done < n; i++ {
			part, m := p[done:min(n, done+clusterinfo.BackupChunk)], f.request
			m.Position = uint64(pos) + uint64(done)
			done += len(part)
			reads.Go(func() {
				var chunk string
				if chunk, errs[i] = f.read(m); copy(part, chunk) < len(part) && errs[i] == nil {
					errs[i] = io.ErrUnexpectedEOF
				}
			})
		}
		reads.Wait()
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
