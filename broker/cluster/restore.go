package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A topic is restored from a backup in the following way. The node that has unpacked it offers its files (the seed)
// like those of a backup, under the topic's ID. The nodes of the future replicas copy them into backupfile.SeedRoot.
// Each of these nodes keeps that backup registered while the restore runs, so that sweepSeeds leaves the files alone.

// seedRequest asks a node to copy partitions from the sender.
type seedRequest struct {
	Name       string `json:"name"`
	ID         uint64 `json:"id"`
	Partitions []int  `json:"partitions"`
}

// Seed implements clusterapi.Cluster. It distributes a topic that was unpacked from a backup into dir, before the topic
// is created. It chooses the nodes of the replicas, records them in t, and returns when each has copied its partitions.
// The nodes keep their copies until the caller calls release, which it must do once the topic is created or the restore
// has failed.
func (n *Node) Seed(ctx context.Context, r *clusterapi.Restore, t *meta.Topic, dir string) (release func(), err error) {
	if err := n.backups.begin(t.ID, n.log); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for concurrent.Sleep(ctx, backupLife/6) == nil {
			n.tellBackup(t.ID, stepRenew)
		}
	})
	release = func() {
		cancel(nil)
		renewing.Wait()
		n.tellBackup(t.ID, stepEnd)
	}
	wanted, err := n.offerSeed(ctx, r, t, dir)
	if err == nil {
		concurrent.Each(slices.Collect(maps.Keys(wanted)), meta.MaxNodes, func(node meta.NodeID) {
			if _, err := leadercall.Send[struct{}](ctx, n.net.Call, node, nodeop.Seed, seedRequest{t.Name, t.ID, wanted[node]}); err != nil {
				e := *protocol.AsError(err)
				if rpc.BackupReleased.Matches(&e) {
					e.Detail, e.Hint = "the restore was given up, because a node restarted or was cut off", ""
				}
				// Only the outcome of the copy is unknown. The restore has certainly failed, so the code must not say
				// otherwise.
				if e.Code == protocol.UnknownOutcome {
					e.Code = protocol.NoQuorum
				}
				e.Detail, e.Hint = fmt.Sprintf("copy to node %s: %s", n.member(node).Name(), e.Detail), cmp.Or(e.Hint, "run it again")
				cancel(&e)
			}
		})
		err = context.Cause(ctx)
	}
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// offerSeed moves an unpacked topic from dir into backupfile.SeedRoot, and registers its files for other nodes to read.
// It chooses each partition's replicas as for a new topic, and records those that are up in t; they must be a majority.
// It returns the numbers of the partitions that each other node has to copy.
func (n *Node) offerSeed(ctx context.Context, r *clusterapi.Restore, t *meta.Topic, dir string) (map[meta.NodeID][]int, error) {
	disk, seed := n.options.Disk, seedDir(t.Name, t.ID)
	// Wakes sweepSeeds, which removes the directory once the restore has ended.
	defer n.seeded.notify()
	if err := moveDurably(disk, dir, seed); err != nil {
		return nil, err
	}
	if err := n.Sync(ctx); err != nil {
		return nil, err
	}
	plan := meta.CreateTopic{Settings: t.Settings}
	n.read(func(s *meta.State) { s.Place(&meta.Command{CreateTopic: &plan}, n.fit) })
	offer := seedOffer{disk: vfs.Folder(disk, seed), copied: &r.Copied}
	wanted, total := map[meta.NodeID][]int{}, int64(0)
	for i, p := range plan.Placement {
		up := slices.DeleteFunc(p.Nodes(), func(node meta.NodeID) bool { return !n.net.Up(node) })
		if len(up) <= len(p.Replicas)/2 {
			return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("only %d nodes are up for %d replicas", len(up), len(p.Replicas)), Hint: "see millrace cluster status"}
		}
		m, err := readManifest(vfs.Folder(offer.disk, strconv.Itoa(i)))
		if err != nil {
			return nil, err
		}
		t.Partitions[i].Replicas = meta.Founders(up, m.Term)
		size, err := offer.add(strconv.Itoa(i))
		if err != nil {
			return nil, err
		}
		for _, node := range up {
			if node != n.self {
				wanted[node] = append(wanted[node], i)
				total += size
			}
		}
	}
	r.ToCopy.Store(total)
	return wanted, n.backups.add(t.ID, offer.files)
}

// seedOffer collects the files of a restored topic that other nodes may copy.
type seedOffer struct {
	disk   vfs.FS
	copied *atomic.Int64
	files  []storage.ImageFile
}

// add adds the files below dir, and returns their size.
func (o *seedOffer) add(dir string) (size int64, err error) {
	entries, err := o.disk.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if !e.Dir {
			o.files = append(o.files, storage.ImageFile{Name: name, Size: e.Size, File: offeredFile{offer: o, name: name}})
		} else if e.Size, err = o.add(name); err != nil {
			return 0, err
		}
		size += e.Size
	}
	return size, nil
}

// offeredFile is a file of a seed. It is open only during a read, so a topic may have any number of files. Only ReadAt
// is implemented, because a held backup calls no other method.
type offeredFile struct {
	vfs.File
	offer *seedOffer
	name  string
}

// ReadAt implements vfs.File. It opens the file for each read, so that a restore needs few file descriptors, and adds
// the bytes to the restore's progress.
func (f offeredFile) ReadAt(p []byte, pos int64) (int, error) {
	file, err := f.offer.disk.Open(f.name)
	if err != nil {
		return 0, err
	}
	n, err := file.ReadAt(p, pos)
	f.offer.copied.Add(int64(n))
	return n, errors.Join(err, file.Close())
}

// serveSeed copies the partitions of a restored topic that this node will replicate from the node that runs the
// restore. It first registers the restore like a backup, so that sweepSeeds does not remove the files before the topic
// exists.
func (n *Node) serveSeed(ctx context.Context, from meta.NodeID, request []byte) ([]byte, error) {
	var q seedRequest
	if json.Unmarshal(request, &q) != nil || protocol.ValidTopic(q.Name) != nil {
		return nil, errMalformed
	}
	if err := n.backups.begin(q.ID, n.log); err != nil {
		return nil, err
	}
	defer n.seeded.notify()
	if err := n.copySeed(ctx, from, &q); err != nil {
		n.backups.end(q.ID)
		return nil, code.Of(err)
	}
	return json.Marshal(struct{}{})
}

// copySeed copies the requested partitions of a restored topic from the node that offers them into backupfile.SeedRoot.
// It makes each partition durable and verifies it, because it becomes a replica's log without passing through Raft.
func (n *Node) copySeed(ctx context.Context, from meta.NodeID, q *seedRequest) error {
	open := func(file int) io.Reader {
		return &heldReader{ctx: ctx, n: n, next: adminwire.BackupRead{Backup: q.ID, Node: uint64(from), File: uint32(file)}}
	}
	var files []adminwire.BackupFile
	if err := json.NewDecoder(open(0)).Decode(&files); err != nil {
		return err
	}
	disk, seed := n.options.Disk, seedDir(q.Name, q.ID)
	for _, number := range q.Partitions {
		log, dirs := strconv.Itoa(number), map[string]bool{}
		for i, f := range files {
			if !strings.HasPrefix(f.Name, log+"/") {
				continue
			}
			name := seed + "/" + f.Name
			if !fs.ValidPath(name) {
				return errMalformed
			}
			if dir := path.Dir(name); !dirs[dir] {
				dirs[dir] = true
				if err := vfs.MakeDir(disk, dir); err != nil {
					return err
				}
			}
			if err := backupfile.WriteFile(ctx, disk, name, f.Size, open(i+1), backupfile.RoomOn(disk)); err != nil {
				return err
			}
		}
		for dir := range dirs {
			if err := disk.SyncDir(dir); err != nil {
				return err
			}
		}
		checked, err := storage.Check(vfs.Folder(disk, backupfile.SeedRoot), path.Join(path.Base(seed), log), nil)
		if err != nil {
			return err
		}
		if len(checked.Damage) > 0 {
			return &protocol.Error{Code: protocol.StorageFailed, Detail: fmt.Sprintf("its copy of %s is damaged", checked.Damage[0].File)}
		}
	}
	return nil
}

// heldReader reads a file that another node holds, at this node's CopyRate.
type heldReader struct {
	ctx    context.Context
	n      *Node
	next   adminwire.BackupRead
	unread []byte
}

// Read implements io.Reader. It fetches the next chunk from the other node when the last one is used up, and waits as
// long as the limit on the copy rate demands. An empty chunk is the end of the file.
func (r *heldReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		chunk, err := r.n.net.Call(r.ctx, meta.NodeID(r.next.Node), nodeop.BackupRead, r.next.AppendTo(nil))
		if err != nil {
			return 0, err
		}
		if len(chunk) == 0 {
			return 0, io.EOF
		}
		if err := r.n.raft.PaceCopy(r.ctx, len(chunk)); err != nil {
			return 0, err
		}
		r.unread = chunk
		r.next.Position += uint64(len(chunk))
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}
