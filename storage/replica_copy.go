package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// incomingDir holds files copied from another replica until they are installed. Recovery ignores it.
//
//	<first index>-<size>.part   a segment, possibly incomplete
//	<index>.state.part          a checkpoint, possibly incomplete
//	<index>.state               a verified checkpoint, waiting for the log to be committed up to its index
const incomingDir = "incoming"

// Mirror makes a follower's files follow the leader's. ask carries a request to the leader's Serve. It copies the
// newest checkpoint first, then removes the segments that the leader removed, then copies compacted segments, oldest
// first, so that a tombstone never goes before the value it deletes.
// When ctx ends, it also stops its local work, which may wait for other logs on a full disk.
//
// It changes nothing beyond the local commit index. If that holds it back, it returns the commit index at which to
// call it again; otherwise 0.
func (r *Replica) Mirror(ctx context.Context, ask func(request []byte) (reply []byte, err error)) (retryAt uint64, err error) {
	if err := r.InstallCheckpoint(); err != nil {
		return 0, err
	}
	files, err := r.fetchListing(ask)
	if err != nil {
		return 0, err
	}
	// Fetching the listing may have brought a newer checkpoint.
	if err := r.InstallCheckpoint(); err != nil {
		return 0, err
	}
	commit := r.Committed()
	if waiting := r.incoming.Load(); waiting != 0 {
		// On a full disk the log cannot reach the checkpoint before segments are removed. That is safe, as after
		// Restore, because the checkpoint is installed before this replica leads.
		if r.log.store.full.Load() {
			err = r.mirrorRemovals(files, commit)
		}
		return waiting, err
	}
	if err := r.mirrorRemovals(files, commit); err != nil {
		return 0, err
	}
	if err := r.mirrorCompaction(ctx, ask, files, commit); err != nil {
		return 0, err
	}
	// The leader has rewritten segments that are not all committed here yet, so the caller must try again later.
	if files.End.Index > 0 && commit <= files.End.Index {
		return files.End.Index + 1, nil
	}
	r.staged = nil
	return 0, r.log.fs.RemoveAll(incomingDir)
}

// CheckCheckpoints sets a further check of the checkpoints that Mirror and Stage copy. They fail if it does. It must be
// called before them.
func (r *Replica) CheckCheckpoints(check func(body []byte) error) { r.checkCheckpoint = check }

// fetchListing asks another replica for the list of its checkpoint and rewritten segments. If that checkpoint is newer
// than any here, it also copies it into incomingDir, where it replaces an older waiting copy. The checkpoint comes
// first because it covers the frames that the caller is about to remove.
func (r *Replica) fetchListing(ask func([]byte) ([]byte, error)) (*listing, error) {
	l := r.log
	reply, err := ask(fileRequest(requestListing, l.clean.Load(), int64(r.First())))
	if err != nil {
		return nil, err
	}
	files := new(listing)
	if err := json.Unmarshal(reply, files); err != nil {
		return nil, fmt.Errorf("storage: %s: file listing: %w", l.dir, err)
	}
	own, err := r.newestCheckpoint()
	if err != nil || files.Checkpoint <= max(own, r.incoming.Load()) {
		return files, err
	}
	name := path.Join(incomingDir, checkpointfile.Name(files.Checkpoint))
	err = r.fetchCheckpoint(ask, files, name+".part")
	if err == nil {
		err = l.fs.Rename(name+".part", name)
	}
	if err == nil {
		err = l.fs.SyncDir(incomingDir)
	}
	if err != nil {
		return nil, err
	}
	if older := r.incoming.Swap(files.Checkpoint); older != 0 {
		err = l.fs.Remove(path.Join(incomingDir, checkpointfile.Name(older)))
	}
	return files, err
}

// fetchCheckpoint copies the checkpoint of a listing to name, with its chunks, and checks it.
func (r *Replica) fetchCheckpoint(ask func([]byte) ([]byte, error), files *listing, name string) error {
	l := r.log
	var file checkpointfile.File
	err := r.fetch(ask, requestCheckpoint, files.Checkpoint, name, files.CheckpointSize, func(vfs.File) (err error) {
		file, err = checkpointfile.Read(l.fs, l.dir, name)
		return err
	})
	if err != nil {
		return err
	}
	body, err := r.fetchChunks(ask, &file)
	if err == nil && r.checkCheckpoint != nil {
		err = r.checkCheckpoint(body)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("storage: copy of %s: %w", path.Join(l.dir, name), err), l.fs.Remove(name))
	}
	return nil
}

// fetch copies a file of the other replica to name, flushes it, and checks it with verify. It continues after the bytes
// that an earlier attempt left. If such a continued copy fails the check, it starts once more from the beginning. A
// copy that fails is removed.
func (r *Replica) fetch(ask func([]byte) ([]byte, error), kind byte, file uint64, name string, size int64, verify func(vfs.File) error) (err error) {
	l := r.log
	if err := vfs.MakeDir(l.fs, path.Dir(name)); err != nil {
		return err
	}
	f, err := l.fs.OpenWrite(name)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = l.fs.Create(name)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	pos, err := f.Size()
	if err != nil {
		return err
	}
	resumed := pos > 0
	for pos < size {
		if !r.hasRoom(kind, size-pos) {
			return l.noSpace()
		}
		chunk, err := ask(fileRequest(kind, file, pos))
		if err != nil {
			return err
		}
		if len(chunk) == 0 {
			break
		}
		if _, err := r.log.store.writeBorrowing(f, chunk, pos); err != nil {
			return err
		}
		if err := f.StartWriteback(pos, int64(len(chunk))); err != nil {
			return err
		}
		pos += int64(len(chunk))
	}
	if pos != size {
		err = fmt.Errorf("%d bytes instead of %d", pos, size)
	} else if err = f.Sync(); err == nil {
		err = verify(f)
	}
	// A continued copy may fail because a power loss has torn the earlier part, so start again from the beginning.
	if err != nil && resumed {
		if err := l.fs.Remove(name); err != nil {
			return err
		}
		return r.fetch(ask, kind, file, name, size, verify)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("storage: copy of %s: %w", path.Join(l.dir, name), err), l.fs.Remove(name))
	}
	return nil
}

// hasRoom reports whether size more bytes of a copy may be written. On a full disk, a checkpoint or a segment may take
// half of the space that is left, because no space can be freed without them. An archived segment frees nothing, and
// may take none.
func (r *Replica) hasRoom(kind byte, size int64) bool {
	store := r.log.store
	if !store.full.Load() {
		return true
	}
	free, err := store.freeSpace()
	return kind != requestArchived && err == nil && uint64(size) <= free/2
}

// partName is the temporary name of a segment's copy.
func partName(e *manifest.Segment) string {
	return path.Join(incomingDir, fmt.Sprintf("%020d-%d.part", e.FirstIndex, e.Size))
}

// fetchSegment copies a sealed segment and checks every frame of it.
func (r *Replica) fetchSegment(ask func([]byte) ([]byte, error), e *manifest.Segment) error {
	if !e.Sealed {
		return fmt.Errorf("storage: %s: the file listing has an unsealed segment", r.log.dir)
	}
	return r.fetch(ask, requestSegment, e.ID, partName(e), e.Size, r.verifier(e))
}

// verifier returns the check for a copy of another replica's segment e. The copy passes if all its frames are intact,
// and it ends at the size, index and offset that e gives.
func (r *Replica) verifier(e *manifest.Segment) func(vfs.File) error {
	return func(f vfs.File) error {
		sc := r.log.segmentOf(e).scanner(f, e.Size)
		if err := sc.Run(); err != nil {
			return err
		}
		if sc.Last.Index != e.EndIndex || sc.Last.Offset != e.EndOffset || sc.Pos != e.Size || len(sc.Holes) > 0 {
			return errors.New("its frames are damaged or incomplete")
		}
		return nil
	}
}

// findIncoming looks for a checkpoint that was copied but not installed before the log was last closed.
func (r *Replica) findIncoming() error {
	list, err := checkpointfile.List(vfs.Folder(r.log.fs, incomingDir))
	if len(list) > 0 {
		r.incoming.Store(list[0])
	}
	return ignoreMissing(err)
}

// InstallCheckpoint installs a checkpoint that Mirror or Stage copied, if the log is committed up to its index by
// now. A new leader calls it before it restores its state: the frames that the checkpoint replaces may be gone.
func (r *Replica) InstallCheckpoint() error {
	l, index := r.log, r.incoming.Load()
	if index == 0 || index > r.Committed() {
		return nil
	}
	if err := l.Sync(context.Background()); err != nil {
		return err
	}
	l.checkpointMu.Lock()
	defer l.checkpointMu.Unlock()
	l.knownCheckpoints.Store(nil)
	if err := l.fs.Rename(path.Join(incomingDir, checkpointfile.Name(index)), checkpointfile.Name(index)); err != nil {
		return err
	}
	r.incoming.Store(0)
	if err := errors.Join(l.fs.SyncDir("."), l.fs.SyncDir(incomingDir)); err != nil {
		return l.fail(fmt.Errorf("install checkpoint %d: %w", index, err))
	}
	return l.pruneCheckpoints()
}

// mirrorRemovals applies the leader's retention and trims to this follower. It removes or archives the segments before
// the leader's first one, but only those that are committed here. It then removes the archived segments that a trim has
// covered or the archive's limits exclude.
func (r *Replica) mirrorRemovals(files *listing, commit uint64) error {
	l := r.log
	l.mu.Lock()
	err := l.checkWritable()
	if err == nil {
		r.noteTrim(files.Trimmed)
		keep, trimmed := min(files.start(), commit), r.trimmed.Load()
		_, err = l.dropFront(countLeading(l.segments(), func(e End) bool { return e.Index < keep }), true)
		if err == nil && trimmed > 0 {
			_, err = l.dropArchived(countLeading(l.inArchive(), func(e End) bool { return e.Offset <= trimmed }))
		}
	}
	l.mu.Unlock()
	if err == nil {
		_, err = l.RetainArchive()
	}
	return err
}

// noteTrim remembers the highest offset of an explicit trim. Unlike retention, a trim also removes archived segments,
// so the offset is passed on to followers, and keeps those segments from being copied back. The caller holds mu.
func (r *Replica) noteTrim(offset uint64) { r.trimmed.Store(max(r.trimmed.Load(), offset)) }

// countLeading counts the sealed segments at the start of list whose ends satisfy ok.
func countLeading(list []*segment, ok func(End) bool) (n int) {
	for ; n < len(list); n++ {
		if e := list[n].sealed.Load(); e == nil || !ok(e.End) {
			break
		}
	}
	return n
}

// buildIndexes opens copied segments once, so that their first reader need not build their indexes.
func (l *Log) buildIndexes(list []*segment) error {
	for _, seg := range list {
		s, err := l.view().acquire(seg)
		if err == nil {
			s.release()
		} else if !isGone(err) {
			return err
		}
	}
	return nil
}

// moveIn gives copied segments new ids and moves them into the log's directory; mu is held. The manifest does not list
// them yet. It first reserves their ids, plus spare more, so that recovery quarantines the files instead of adopting
// them.
func (r *Replica) moveIn(entries []manifest.Segment, spare uint64) ([]*segment, error) {
	l := r.log
	if err := l.checkWritable(); err != nil {
		return nil, err
	}
	id := l.manifest.NextSegment
	l.manifest.NextSegment += uint64(len(entries)) + spare
	if err := l.writeManifest(); err != nil {
		return nil, err
	}
	var list []*segment
	for _, e := range entries {
		e.ID, e.Archived = id+uint64(len(list)), false
		s := l.segmentOf(&e)
		if err := l.fs.Rename(partName(&e), s.walName()); err != nil {
			return nil, err
		}
		list = append(list, s)
	}
	return list, l.fs.SyncDir(".")
}

// Stage copies a snapshot for a follower whose log ends before the leader's First: the newest checkpoint and the
// segments before First. ask is as for Mirror. It returns the index that Restore will continue after. The log does not
// change, and a later call reuses what an interrupted one copied.
//
// Errors: ErrNoRoomForBoth; those of ask and the disk.
func (r *Replica) Stage(ask func(request []byte) (reply []byte, err error)) (index uint64, err error) {
	r.staged = nil
	files, err := r.fetchListing(ask)
	if err != nil {
		return 0, err
	}
	wanted := map[string]bool{checkpointfile.Name(r.incoming.Load()): true}
	for i := range files.Segments {
		wanted[path.Base(partName(&files.Segments[i]))] = true
	}
	found, err := r.log.fs.ReadDir(incomingDir)
	if ignoreMissing(err) != nil {
		return 0, err
	}
	for _, f := range found {
		// Any other file is left from a copy that is no longer needed.
		if wanted[f.Name] {
			continue
		}
		if err := r.log.fs.Remove(path.Join(incomingDir, f.Name)); err != nil {
			return 0, err
		}
	}
	if err := r.checkRoomForSnapshot(files.Segments); err != nil {
		return 0, err
	}
	for i := range files.Segments {
		if err := r.fetchSegment(ask, &files.Segments[i]); err != nil {
			return 0, err
		}
	}
	r.staged = files
	return files.End.Index, nil
}

// Restore replaces all segments with the snapshot that Stage copied. The archive stays.
//
// Durability: after a crash the log is the old one or the new one; the new one once it returns nil.
func (r *Replica) Restore() error {
	l, files := r.log, r.staged
	r.staged = nil
	if files == nil || files.End.Index <= r.Committed() {
		return fmt.Errorf("storage: %s: no snapshot beyond the commit index is staged", l.dir)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.openActive(); err != nil {
		return l.refused(err)
	}
	if err := l.leaveJournal(); err != nil {
		return err
	}
	list, err := r.moveIn(files.Segments, 1)
	if err != nil {
		return l.refused(err)
	}
	l.lastBegin.Store(files.End.Index) // the snapshot may have a TXN_BEGIN record anywhere
	l.clean.Store(files.Clean)
	if len(list) > 0 {
		l.gaps.Store(files.End.Offset)
	}
	l.SetTerm(files.Term)
	r.noteTrim(files.Trimmed)
	return l.replaceTail(list, mark{End: files.End}, []termStart{{Index: files.End.Index, Term: files.Term}})
}
