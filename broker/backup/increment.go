package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/scan"
)

// chainWriter writes a chain, and remembers which files of the source it has stored, so that later rounds need not read
// the unchanged ones again.
type chainWriter struct {
	*backupstore.Writer
	seen map[string]version // by key: the source's file that the stored one is known to equal

	verifier *backupstore.Verifier
	probed   bool
}

func newChainWriter(w *backupstore.Writer) *chainWriter {
	return &chainWriter{Writer: w, seen: map[string]version{}, verifier: backupstore.NewVerifier(w)}
}

// version changes whenever the content of a file may have changed.
type version struct {
	name    string
	node    uint64
	epoch   uint32
	size    int64
	segment backupfile.Segment
	logSum  uint64 // of a checkpoint: the checksum of its log's last frame
}

const segmentKeyPrefix = "index-"

// segmentKey returns the key under which a chain stores segment s of the partition directory dir. Replicas give a
// segment different file names, so the key uses its first index, and a change of leader causes no new copy. Replicas
// may hold different compactions of a segment, so the key of a compacted one has its file name and node instead.
func segmentKey(dir string, s *backupfile.Segment, node uint64) string {
	if s.Gaps {
		return fmt.Sprintf("%s/%s@%016x", dir, s.Stem(), node)
	}
	return fmt.Sprintf("%s/%s%d", dir, segmentKeyPrefix, s.FirstIndex)
}

// topicOf returns the topic of a key or a file name, or "" for ACCESS.
func topicOf(key string) string {
	dir, _, _ := strings.Cut(strings.TrimPrefix(key, catalog.Root+"/"), "/")
	if name, _, ok := catalog.Split(dir); ok {
		return name
	}
	return ""
}

// errTimeUp ends a copy that a later round continues.
var errTimeUp = errors.New("the copy has used its time")

// writeBytes is how much of a file is collected for one write to the chain.
const writeBytes = 1 << 20

// increment makes a chain's files equal to those of a snapshot, by storing what is new.
type increment struct {
	*snapshot
	to      *chainWriter
	written func(bytes int) error // called after each write; its error ends the copy

	keys map[string]bool // of the snapshot's files
	buf  []byte
}

// copy stores what is new in the snapshot, and removes the files that the snapshot no longer has. It returns the topics
// that it could not copy, and the damage that is the reason for some of them. The chain keeps the files of those
// topics, so that they need no full copy when they return.
func (n *increment) copy(ctx context.Context) (missing []string, damage, err error) {
	if len(n.journalDamage) > 0 {
		return nil, nil, &n.journalDamage[0]
	}
	defer func() {
		if err == nil {
			err = n.to.Flush(ctx)
		} else if failed := n.to.Wait(); failed != nil && errors.Is(err, errTimeUp) {
			// A failed upload matters more than having run out of time.
			err = failed
		}
	}()
	// n.keys collects the keys of all files that the snapshot has.
	n.to.Head, n.keys = n.head, map[string]bool{}
	if n.access != nil {
		if err := n.put(ctx, guard.File, n.access); err != nil {
			return nil, nil, err
		}
	}
	missing = slices.Clone(n.missing)
	for _, t := range n.sorted() {
		switch err := n.topic(ctx, t); {
		case errors.As(err, new(*Damage)), errors.Is(err, protocol.Corrupt), errors.Is(err, protocol.StorageFailed):
			err = n.reportDamage(ctx, err)
			missing, damage = append(missing, t.Name), cmp.Or(damage, err)
		case err != nil:
			return nil, nil, err
		}
	}
	// Forget and remove the files that the snapshot no longer has, except those of missing topics.
	maps.DeleteFunc(n.to.seen, func(key string, _ version) bool { return !n.keys[key] })
	return missing, damage, n.to.RemoveFunc(ctx, func(key string) bool { return !n.keys[key] && !slices.Contains(missing, topicOf(key)) })
}

// put stores a small file whole, and notes that the snapshot has it, so that copy does not remove it from the chain.
func (n *increment) put(ctx context.Context, name string, data []byte) error {
	n.keys[name] = true
	return n.to.Put(ctx, name, data)
}

// topic stores what is new in a topic's partitions, and then its TOPIC file. It returns a *Damage if the topic or a
// partition cannot be read.
func (n *increment) topic(ctx context.Context, t *topic) error {
	name := path.Join(t.dir, catalog.File)
	if t.err != nil {
		return &Damage{File: name, Why: t.err.Error()}
	}
	for _, p := range t.parts {
		switch {
		case p.gone == nil:
			if err := n.partition(ctx, p); err != nil {
				return err
			}
		case p.number < t.Made || backupfile.Exists(n.tree, p.dir): // otherwise it is not created yet
			return p.gone
		}
	}
	return n.put(ctx, name, t.file)
}

// partition stores what is new in a partition's log, archived segments and checkpoints. A checkpoint could be replaced
// by one of the same name and size, so it is looked at again whenever the log's last frame has changed.
func (n *increment) partition(ctx context.Context, p *partition) error {
	logSum, err := n.segments(ctx, p, p.logs, &p.manifest, backupfile.ManifestName)
	if err == nil && len(p.archived) > 0 {
		_, err = n.segments(ctx, p, p.archived, &p.archive, backupfile.ArchiveName)
	}
	if err != nil {
		return err
	}
	for _, h := range p.states {
		v := n.versionOf(p, &h)
		if _, isChunk := checkpointfile.ParseChunkName(h.name); !isChunk { // the name of a chunk tells its content
			v.logSum = logSum
		}
		if err := n.unlessSeen(v.name, v, func() error { return n.checkpoint(ctx, v.name, h) }); err != nil {
			return err
		}
	}
	return nil
}

// versionOf describes the open file h of partition p, so that a later round can tell without reading it whether it may
// have changed.
func (m *snapshot) versionOf(p *partition, h *openFile) version {
	return version{name: path.Join(p.dir, h.name), node: m.nodes[p.dir], epoch: p.manifest.Epoch, size: h.size}
}

func (m *snapshot) segmentVersion(p *partition, h *openFile, s *backupfile.Segment) version {
	v := m.versionOf(p, h)
	v.segment = *s
	return v
}

// unlessSeen calls store to copy a file to the chain, unless an earlier round has copied the same version v of it.
// Either way it notes that the snapshot has the file, so that copy does not remove it from the chain.
func (n *increment) unlessSeen(key string, v version, store func() error) error {
	n.keys[key] = true
	if n.to.seen[key] == v {
		return nil
	}
	delete(n.to.seen, key)
	if err := store(); err != nil {
		return err
	}
	n.to.seen[key] = v
	return nil
}

// segments stores what is new in the segments that the manifest m lists, whose open files are in files, and then m
// itself under name, which is MANIFEST or ARCHIVE. Unchanged sealed segments are skipped. It returns the checksum of
// the last frame, by which the caller sees whether the log has changed.
func (n *increment) segments(ctx context.Context, p *partition, files []openFile, m *backupfile.Manifest, name string) (last uint64, err error) {
	for i := range files {
		h, s := &files[i], &m.Segments[i]
		v := n.segmentVersion(p, h, s)
		if h.file == nil {
			return 0, &Damage{File: v.name, Why: "the file is missing"}
		}
		key := segmentKey(p.dir, s, v.node)
		if n.keys[key] { // an archived segment overlaps another
			key = v.name
		}
		if !s.Sealed { // it can grow within its preallocated space
			delete(n.to.seen, key)
		}
		if err := n.unlessSeen(key, v, func() error { return n.segment(ctx, key, p, h, s) }); err != nil {
			return 0, err
		}
		last = cmp.Or(n.to.File(key).Sum, last)
	}
	body, err := m.File(m.Epoch)
	if err != nil {
		return 0, err
	}
	return last, n.put(ctx, path.Join(p.dir, name), body)
}

// frameSum returns a hash of a frame that is the same on all replicas, so that a backup recognizes its last stored
// frame after a change of leader. It leaves out the last 12 bytes, the frame's durability lag and checksum, which each
// replica writes itself.
func frameSum(f protocol.Frame) uint64 {
	const restamped = 4 + 8
	return xxhash.Sum64(f[:len(f)-restamped])
}

// resumeWalk returns a walk that is after the stored part of a segment, if the segment continues that part, and at its
// start otherwise. Equal frames at one position have equal predecessors, because a frame holds its index, term and time.
func resumeWalk(file io.ReaderAt, size int64, s *backupfile.Segment, stored backupstore.File) (*walk, error) {
	k := newWalk(file, size, s)
	if stored.Size == 0 || stored.Size > size {
		return k, nil
	}
	w := scan.NewWindow(file, stored.Size)
	defer w.Release()
	f, _, err := w.FrameAt(stored.SumPos)
	if f != nil && frameSum(f) == stored.Sum {
		k.Pos = stored.SumPos
		k.take(f)
	}
	return k, err
}

// segment verifies and stores the frames of a segment that the chain lacks. It continues after the stored part if the
// segment still has that part, and otherwise starts over. Of the active segment it takes only the frames up to the cut.
func (n *increment) segment(ctx context.Context, key string, p *partition, h *openFile, s *backupfile.Segment) error {
	size, err := h.file.Size()
	if err != nil {
		return err
	}
	if s.Sealed {
		size = min(size, s.Size)
	}
	file := n.to.File(key)
	k, err := resumeWalk(h.file, size, s, file)
	if err != nil {
		return err
	}
	defer k.w.Release()
	// The stored part could not be continued, so the file starts over.
	if k.Pos == 0 {
		file = backupstore.File{}
	}
	file.Name = path.Join(p.dir, h.name)
	if !s.Sealed && (k.Pos < size || k.Index < p.manifest.Settled) {
		// Find the cut with a copy of the walk, so that k stays where storing begins.
		ahead, c := *k, copier{snapshot: n.snapshot, report: &Report{}}
		var damage *Damage
		if size, damage, err = c.activeSize(ctx, p, h, &ahead); err != nil {
			return err
		}
		if damage != nil {
			return damage
		}
		k.again(size)
	}
	// Verify the frames, and store them in pieces of about writeBytes.
	n.buf = n.buf[:0]
	write := func() error {
		// The buffer ends with the frame at SumPos. Its checksum lets a later round recognize the stored part.
		if len(n.buf) > 0 {
			file.Sum = frameSum(n.buf[int64(len(n.buf))-(file.Size-file.SumPos):])
		}
		return n.write(ctx, key, file)
	}
	for k.Pos < size {
		f, why, err := k.next()
		if err != nil {
			return fmt.Errorf("%s: %w", file.Name, err)
		}
		if why != nil {
			return &Damage{File: file.Name, Pos: k.Pos, Why: why.Error()}
		}
		if len(n.buf) > 0 && len(n.buf)+len(f) > writeBytes {
			if err := write(); err != nil {
				return err
			}
		}
		n.buf = append(n.buf, f...)
		file.SumPos = k.Pos
		k.take(f)
		file.Size = k.Pos
	}
	if damage := k.wrongEnd(file.Name, s); damage != nil {
		return damage
	}
	return write()
}

// write stores the bytes in n.buf as the new end of file, which the chain knows by key, and empties the buffer. It then
// reports them to n.written, which applies the rate limit and may end the copy.
func (n *increment) write(ctx context.Context, key string, file backupstore.File) error {
	data := n.buf
	n.buf = n.buf[:0]
	if err := n.to.Write(ctx, key, file, data); err != nil || len(data) == 0 {
		return err
	}
	return n.written(len(data))
}

// checkpointHead covers the first line of a checkpoint, which has the length and the checksum of the rest.
const checkpointHead = 128

// checkpoint stores what the chain lacks of a checkpoint or a chunk. If the file begins like the stored one, it
// continues an interrupted copy, and otherwise starts over.
func (n *increment) checkpoint(ctx context.Context, name string, h openFile) error {
	if h.size > backupfile.MaxSmall {
		return &Damage{File: name, Why: fmt.Sprintf("%d bytes, at most %d", h.size, backupfile.MaxSmall)}
	}
	read := func(pos, most int64) error {
		size := min(most, h.size-pos)
		n.buf = slices.Grow(n.buf[:0], int(size))[:size]
		_, err := io.ReadFull(io.NewSectionReader(h.file, pos, size), n.buf)
		return err
	}
	if err := read(0, checkpointHead); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	file := n.to.File(name)
	if sum := xxhash.Sum64(n.buf); file.Sum != sum || file.Size > h.size {
		file = backupstore.File{Name: name, Sum: sum}
	}
	for {
		if err := read(file.Size, writeBytes); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		file.Size += int64(len(n.buf))
		if err := n.write(ctx, name, file); err != nil || file.Size == h.size {
			return err
		}
	}
}
