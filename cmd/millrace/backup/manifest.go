package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Names in a partition's directory.
const (
	manifestName  = "MANIFEST"
	archiveName   = "ARCHIVE"
	walSuffix     = ".wal"
	idxSuffix     = ".idx"
	archiveDir    = "archive"
	quarantineDir = "quarantine"
)

// maxManifest is the newest version of a manifest that is understood: 2 names compacted segments.
const maxManifest = 2

// manifest has the fields that a backup needs from a MANIFEST, or from an ARCHIVE, which lists the segments in
// archive/. Other fields are preserved.
type manifest struct {
	kind     string // of sealed file
	version  int
	fields   map[string]json.RawMessage
	segments []segment
	epoch    uint32
	settled  uint64 // index up to which it says that the log was durable
}

// segment is a manifest entry. The fields after Sealed are set only for sealed segments.
type segment struct {
	ID         uint64 `json:"id"`
	Base       uint64 `json:"base"`
	FirstIndex uint64 `json:"first_index"`
	Sealed     bool   `json:"sealed"`
	Size       int64  `json:"size"`
	EndOffset  uint64 `json:"end_offset"`
	EndIndex   uint64 `json:"end_index"`
	LastTS     uint64 `json:"last_ts"`
	Gaps       bool   `json:"gaps"` // compacted: frames need not be consecutive
}

func (s *segment) stem() string { return fmt.Sprintf("%020d-%d", s.Base, s.ID) }

// The kinds of sealed files that name segments.
const (
	kindOfManifest = "manifest"
	kindOfArchive  = "archive"
)

// decodeManifest reads the body of a MANIFEST or an ARCHIVE.
func decodeManifest(kind string, body []byte, version int) (m manifest, err error) {
	m.kind, m.version = kind, version
	if err := json.Unmarshal(body, &m.fields); err != nil {
		return m, err
	}
	field := func(name string, v any) {
		if raw, ok := m.fields[name]; ok && err == nil {
			err = json.Unmarshal(raw, v)
		}
	}
	var closed *struct {
		Index uint64 `json:"index"`
	}
	field("segments", &m.segments)
	field("epoch", &m.epoch)
	field("closed", &closed)
	var next uint64
	field("next_segment", &next)
	if next > storage.MaxSegmentID {
		return m, fmt.Errorf("next_segment is %d; the limit is %d", next, uint64(storage.MaxSegmentID))
	}
	for i, s := range m.segments {
		switch {
		case err != nil:
		case !s.Sealed && (i < len(m.segments)-1 || kind == kindOfArchive), s.Size < 0, s.FirstIndex == 0:
			err = fmt.Errorf("segment %d of %d is invalid", i+1, len(m.segments))
		case s.Sealed:
			m.settled = max(m.settled, s.EndIndex)
		}
	}
	if closed != nil {
		m.settled = max(m.settled, closed.Index)
	}
	return m, err
}

// end is the last segment.
func (m *manifest) end() *segment {
	if len(m.segments) == 0 {
		return nil
	}
	return &m.segments[len(m.segments)-1]
}

// file encodes the manifest as a sealed file with the given epoch, without the clean shutdown marker and pending
// removals.
func (m *manifest) file(epoch uint32) ([]byte, error) {
	delete(m.fields, "closed")
	delete(m.fields, "removing")
	delete(m.fields, "cut_to")
	if m.kind == kindOfManifest {
		raw, err := json.Marshal(epoch)
		if err != nil {
			return nil, err
		}
		m.fields["epoch"] = raw
	}
	body, err := json.MarshalIndent(m.fields, "", " ")
	if err != nil {
		return nil, err
	}
	return sealed.Encode(m.kind, m.version, append(body, '\n')), nil
}

// without removes the segments that another manifest also lists, because they are still being moved.
func (m *manifest) without(other *manifest) error {
	var raw, kept []json.RawMessage
	if err := json.Unmarshal(m.fields["segments"], &raw); err != nil || len(raw) != len(m.segments) {
		return errors.Join(err, errors.New("segments cannot be read"))
	}
	var list []segment
	for i, s := range m.segments {
		if !slices.ContainsFunc(other.segments, func(o segment) bool { return o.ID == s.ID }) {
			kept, list = append(kept, raw[i]), append(list, s)
		}
	}
	text, err := json.Marshal(kept)
	m.segments, m.fields["segments"] = list, text
	return err
}

// Retries for a file that is being replaced, whose name does not exist between two renames.
const (
	replacing      = 2 * time.Millisecond
	replacingTries = 10
)

// readReplaced reads a sealed file that a broker may be replacing. It falls back on the previous copy if the
// replacement never completed.
//
// Errors: fs.ErrNotExist; those of sealed.Read.
func readReplaced(tree vfs.FS, name, kind string, newest int) (body []byte, version int, err error) {
	for range replacingTries {
		body, version, err = sealed.Read(tree, name, kind, newest)
		if !errors.Is(err, fs.ErrNotExist) || !exists(tree, name) && !exists(tree, name+".prev") {
			return body, version, err
		}
		time.Sleep(replacing)
	}
	return sealed.ReadEither(tree, name, kind, newest)
}

// readManifest reads the manifest of a partition. An empty one stands for a log that has none yet.
//
// Errors: *storage.SealedError when it is damaged; storage.ErrNewer; fs.ErrNotExist when the partition is gone.
func readManifest(tree vfs.FS, dir string) (manifest, error) {
	m, err := readNaming(tree, path.Join(dir, manifestName), kindOfManifest)
	if !errors.Is(err, fs.ErrNotExist) {
		return m, err
	}
	if _, serr := tree.Stat(dir); serr != nil {
		return manifest{}, serr
	}
	return manifest{kind: kindOfManifest, version: storage.Version, fields: map[string]json.RawMessage{"next_segment": json.RawMessage("0"), "segments": json.RawMessage("[]")}}, nil
}

// readNaming reads a MANIFEST or an ARCHIVE.
//
// Errors: fs.ErrNotExist; *storage.SealedError when it is damaged; storage.ErrNewer.
func readNaming(tree vfs.FS, name, kind string) (manifest, error) {
	body, version, err := readReplaced(tree, name, kind, maxManifest)
	if err != nil {
		return manifest{}, err
	}
	m, err := decodeManifest(kind, body, version)
	if err != nil {
		err = &storage.SealedError{Path: name, Err: err}
	}
	return m, err
}

// nodeOf is the id in the body of a NODE file, as 16 hex digits; empty when there is none.
func nodeOf(body []byte) string {
	var node struct {
		ID uint64 `json:"id"`
	}
	if err := json.Unmarshal(body, &node); err != nil || node.ID == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", node.ID)
}
