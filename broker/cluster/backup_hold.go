package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// maxBackups is how many backups a node holds files for at a time.
	maxBackups = 4
	// backupLife is how long a node holds the files of a backup that is neither read nor renewed.
	backupLife = time.Minute
	// confirmWorkers is how many partitions wait for the commit of their cut at a time.
	confirmWorkers = 256
)

var errNoBackup = &protocol.Error{Code: protocol.BadRequest, Detail: "the node no longer holds the files of this backup, because it restarted or the backup stalled for a minute",
	Hint: "run the backup again"}

// backups are the backups that this node holds files for. The zero value is ready.
type backups struct {
	mu   sync.Mutex
	held map[uint64]*heldBackup
	open int // files of all of them
}

// heldBackup is this node's part of a backup.
type heldBackup struct {
	expiry *time.Timer
	log    *slog.Logger
	open   int // its share of backups.open; guarded by backups.mu

	mu     sync.RWMutex // held for writing by a step, and for reading by reads
	ended  bool
	images []heldImage
	resume func() bool         // ends the pause; nil before it
	files  []storage.ImageFile // after the cut
	list   []byte              // file 0; describes files
}

type heldImage struct {
	topicPartition
	*replica.Image
}

// begin registers a backup under its ID, or refuses if maxBackups are in progress or the ID is taken. The backup ends
// by itself after backupLife without use, so that a client that has died does not keep files open.
func (t *backups) begin(id uint64, log *slog.Logger) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.held) >= maxBackups || t.held[id] != nil {
		return &protocol.Error{Code: protocol.Quota, Detail: "backups and restores in progress", Actual: maxBackups + 1, Limit: maxBackups, Setting: adminwire.BackupsLimit,
			Hint: "wait for one to end; one that was killed ends after a minute"}
	}
	if t.held == nil {
		t.held = map[uint64]*heldBackup{}
	}
	t.held[id] = &heldBackup{log: log, expiry: time.AfterFunc(backupLife, func() { t.end(id) })}
	return nil
}

// get returns a backup, or nil if this node does not hold it. Each call also postpones the backup's expiry by
// backupLife, because it shows that the client is still there.
func (t *backups) get(id uint64) *heldBackup {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.held[id]
	if b != nil {
		b.expiry.Reset(backupLife)
	}
	return b
}

// change calls f with a backup locked for writing.
func (t *backups) change(id uint64, f func(*heldBackup) error) error {
	b := t.get(id)
	if b == nil {
		return errNoBackup
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		return errNoBackup
	}
	return f(b)
}

// charge adds to the number of files that a backup has open, and returns the total of all backups. With 0 it only reads
// the total.
func (t *backups) charge(b *heldBackup, files int) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	b.open += files
	t.open += files
	return t.open
}

// add adds files to a backup.
func (t *backups) add(id uint64, files []storage.ImageFile) error {
	return t.change(id, func(b *heldBackup) error { return b.add(files) })
}

// add appends files to the backup, and encodes the list of all its files again. The client reads that list as file 0.
// The caller holds mu.
func (b *heldBackup) add(files []storage.ImageFile) (err error) {
	b.files = append(b.files, files...)
	list := make([]adminwire.BackupFile, len(b.files))
	for i, f := range b.files {
		list[i] = adminwire.BackupFile{Name: f.Name, Size: f.Size, Data: f.Data}
	}
	b.list, err = json.Marshal(list)
	return err
}

// end releases a backup, if this node holds it. It lets appends resume if the backup has paused them, closes the
// backup's files, and returns their count to the budget of open files.
func (t *backups) end(id uint64) {
	t.mu.Lock()
	b := t.held[id]
	delete(t.held, id)
	t.mu.Unlock()
	if b == nil {
		return
	}
	b.expiry.Stop()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	if b.resume != nil {
		b.resume()
	}
	for _, image := range b.images {
		if err := image.Close(); err != nil {
			b.log.Warn("cannot close the files of a backup", "partition", image.String(), "error", err)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open -= b.open
}

// ids lists the backups.
func (t *backups) ids() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.held))
}

// close releases all backups, after the last request.
func (t *backups) close() {
	for _, id := range t.ids() {
		t.end(id)
	}
}

// serveBackup carries out one step of a backup on this node; backup.go describes the steps. After the hold and cut
// steps it replies with the partitions that this node covers. If either fails, the backup's files are released at once.
func (n *Node) serveBackup(ctx context.Context, _ meta.NodeID, request []byte) (reply []byte, err error) {
	var step backupStep
	if err := json.Unmarshal(request, &step); err != nil {
		return nil, errMalformed
	}
	var action func(*heldBackup) error
	switch step.Kind {
	case stepRenew:
		// Any use postpones the backup's expiry.
		n.backups.get(step.Backup)
		return nil, nil
	case stepEnd:
		n.backups.end(step.Backup)
		return nil, nil
	case stepHold:
		if err := n.backups.begin(step.Backup, n.log); err != nil {
			return nil, err
		}
		action = func(b *heldBackup) error { return n.holdImages(ctx, b, step.Topics) }
	case stepPause:
		return nil, n.backups.change(step.Backup, n.pauseAppends)
	case stepCut:
		action = func(b *heldBackup) error { return n.cutImages(ctx, b) }
	default:
		return nil, errMalformed
	}
	err = n.backups.change(step.Backup, func(b *heldBackup) error {
		if err := action(b); err != nil {
			return err
		}
		for _, image := range b.images {
			reply = appendPartition(reply, image.id())
		}
		return nil
	})
	if err != nil {
		n.backups.end(step.Backup)
	}
	return reply, err
}

// holdImages opens the files of the partitions that this node leads, so that retention and compaction cannot take them
// from the backup. only, if not empty, selects topics. A partition whose leader is changing is left out, which the node
// that runs the backup notices. All backups together may use half of the process's file descriptors.
func (n *Node) holdImages(ctx context.Context, b *heldBackup, only []string) error {
	var self platform.Process
	self.Read()
	budget := int(min(self.MaxOpen/2, 1<<20))
	topics := n.topics()
	for _, p := range partitionsOf(topics...) {
		g := n.raft.Group(p.id())
		if leader, _ := n.Leader(p.id()); leader != n.self || g == nil || len(only) > 0 && !slices.Contains(only, p.topic.Name) {
			continue
		}
		// Charging 0 returns how many files the backups have open already.
		image, err := g.Image(ctx, budget-n.backups.charge(b, 0))
		switch {
		// The leader is changing or the replica is closing, so the partition is left out.
		case errors.Is(err, protocol.NotLeader), errors.Is(err, storage.ErrClosed):
		case ctx.Err() != nil && err != nil:
			return ctx.Err()
		case err != nil:
			return &protocol.Error{Code: protocol.Quota, Detail: fmt.Sprintf("cannot hold the files of %s: %v", p, err), Setting: "open files", Limit: uint64(budget),
				Hint: "raise the node's limit (ulimit -n), or back up topics separately with --topic"}
		default:
			b.images = append(b.images, heldImage{p, image})
			n.backups.charge(b, image.Len())
		}
	}
	return n.completeSubscriptions(ctx, b.images)
}

// completeSubscriptions writes any pending change of a queue (a subscription) to the logs that are about to be backed
// up. Such a change is acknowledged once the metadata has it, even if a partition's leader was unreachable. A restore
// reads queues only from the logs, and would otherwise miss the change.
func (n *Node) completeSubscriptions(ctx context.Context, images []heldImage) error {
	if len(images) == 0 {
		return nil
	}
	if err := n.Sync(ctx); err != nil {
		return err
	}
	for _, image := range images {
		if err := n.host.Reconcile(ctx, image.id()); err != nil {
			return &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("%s cannot store a change of its queues: %v", image, err),
				Hint: "see millrace cluster status; --topic backs up other topics"}
		}
	}
	return nil
}

// pauseAppends makes this node's appends wait until the cut. The pause ends by itself after a quarter of the election
// timeout, in case the cut never comes.
func (n *Node) pauseAppends(b *heldBackup) error {
	resume := n.raft.Pause()
	if resume == nil {
		return &protocol.Error{Code: protocol.NoQuorum, Detail: "another backup is beginning"}
	}
	limit := time.AfterFunc(n.options.ElectionTimeout/4, func() { resume() })
	b.resume = func() bool {
		limit.Stop()
		return resume()
	}
	return nil
}

// cutImages records the end of each held log, lets appends resume, and waits until those ends are committed. It fails
// if the pause had already timed out, because the nodes' cuts would then not be of one moment. A partition whose leader
// changed meanwhile is dropped from the backup.
func (n *Node) cutImages(ctx context.Context, b *heldBackup) (err error) {
	for _, image := range b.images {
		image.Cut()
	}
	if b.resume == nil || !b.resume() {
		return &protocol.Error{Code: protocol.NoQuorum, Detail: "the nodes did not all pause within a quarter of cluster.election_timeout"}
	}
	var mu sync.Mutex
	var confirmed []heldImage
	var all []storage.ImageFile
	concurrent.Each(b.images, confirmWorkers, func(image heldImage) {
		var files []storage.ImageFile
		failed := image.Confirm(ctx)
		if failed == nil {
			// A restored partition reuses the offsets after the cut. Its readers notice that by the higher epoch.
			files, failed = image.Files(image.placement().Epoch + meta.EpochMargin)
		}
		mu.Lock()
		defer mu.Unlock()
		if failed != nil {
			n.log.Info("a partition changed while a backup began, which will be retried", "partition", image.String(), "error", failed)
			err = errors.Join(err, image.Close())
			return
		}
		confirmed = append(confirmed, image)
		for _, f := range files {
			f.Name = path.Join(image.dir(), f.Name)
			all = append(all, f)
		}
	})
	b.images = confirmed
	return errors.Join(err, b.add(all))
}

// serveBackupRead returns a chunk of a file that this node holds for a backup. For BackupVerifyFile it checks the file
// instead, and replies with the text of the damage, if there is any.
func (n *Node) serveBackupRead(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	var m adminwire.BackupRead
	if err := m.Decode(request); err != nil {
		return nil, err
	}
	b := n.backups.get(m.Backup)
	if b == nil {
		return nil, errNoBackup
	}
	data, f, err := b.read(&m)
	switch {
	case errors.Is(err, protocol.Corrupt):
		_ = b.verify(ctx, f) // it marks the replica if the file is too short; the client gets the error of the read
	case err == nil && m.Action == adminwire.BackupVerifyFile:
		if damage := b.verify(ctx, f); damage != nil {
			return []byte(damage.Error()), nil
		}
		return nil, nil
	}
	return data, err
}

// read returns the chunk that m asks for, and the file that it is from. File 0 is the JSON list of the other files,
// which are numbered from 1. An empty chunk is the end of the file.
func (b *heldBackup) read(m *adminwire.BackupRead) (_ []byte, f storage.ImageFile, _ error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if b.ended {
		return nil, f, errNoBackup
	}
	if m.File == 0 {
		rest := b.list[min(m.Position, uint64(len(b.list))):]
		return rest[:min(len(rest), adminwire.BackupChunk)], f, nil
	}
	if uint64(m.File) > uint64(len(b.files)) || b.files[m.File-1].File == nil || m.Position > uint64(b.files[m.File-1].Size) {
		return nil, f, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the backup has no position %d in file %d", m.Position, m.File)}
	}
	f = b.files[m.File-1]
	data := make([]byte, min(adminwire.BackupChunk, f.Size-int64(m.Position)))
	if len(data) == 0 {
		return nil, f, nil
	}
	if _, err := f.File.ReadAt(data, int64(m.Position)); err != nil {
		return nil, f, &protocol.Error{Code: codeOfFailedRead(err), Detail: fmt.Sprintf("%s: %v", f.Name, err)}
	}
	return data, f, nil
}
