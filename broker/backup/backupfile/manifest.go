package backupfile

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
	ManifestName  = "MANIFEST"
	ArchiveName   = "ARCHIVE"
	LogSuffix     = ".wal"
	IndexSuffix   = ".idx"
	ArchiveDir    = "archive"
	QuarantineDir = "quarantine"
)

// MaxManifest is the newest version of a manifest that is understood: 2 names compacted segments.
const MaxManifest = 2

// Manifest has the fields that a backup needs from a MANIFEST, or from an ARCHIVE, which lists the segments in
// archive/. Other fields are preserved.
type Manifest struct {
	kind     string // of sealed file
	version  int
	fields   map[string]json.RawMessage
	Segments []Segment
	Epoch    uint32
	Settled  uint64 // index up to which it says that the log was durable
	CutTo    *int64 // size to which the last segment is being truncated; nil = it is not
}

// Segment is a manifest entry. The fields after Sealed are set only for sealed segments.
type Segment struct {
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

// Stem is the name of its files without their suffix.
func (s *Segment) Stem() string { return fmt.Sprintf("%020d-%d", s.Base, s.ID) }

// The kinds of sealed files that name segments.
const (
	KindOfManifest = "manifest"
	KindOfArchive  = "archive"
)

// decodeManifest reads the body of a MANIFEST or an ARCHIVE file, and checks its list of segments. Only the last
// segment of a log may be unsealed. It keeps all fields as they are, and decodes only those that a backup needs.
func decodeManifest(kind string, body []byte, version int) (m Manifest, err error) {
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
	field("segments", &m.Segments)
	field("epoch", &m.Epoch)
	field("closed", &closed)
	field("cut_to", &m.CutTo)
	var next uint64
	field("next_segment", &next)
	if next > storage.MaxSegmentID {
		return m, fmt.Errorf("next_segment is %d; the limit is %d", next, uint64(storage.MaxSegmentID))
	}
	for i, s := range m.Segments {
		switch {
		// A field could not be decoded, or an earlier segment was invalid. That first error is kept.
		case err != nil:
		case !s.Sealed && (i < len(m.Segments)-1 || kind == KindOfArchive), s.Size < 0, s.FirstIndex == 0:
			err = fmt.Errorf("segment %d of %d is invalid", i+1, len(m.Segments))
		case s.Sealed:
			// A log is flushed when a segment is sealed and when it is closed. Settled is the last index known to be
			// durable.
			m.Settled = max(m.Settled, s.EndIndex)
		}
	}
	if closed != nil {
		m.Settled = max(m.Settled, closed.Index)
	}
	return m, err
}

// End is the last segment.
func (m *Manifest) End() *Segment {
	if len(m.Segments) == 0 {
		return nil
	}
	return &m.Segments[len(m.Segments)-1]
}

// File encodes the manifest for a copy of the log, with the given epoch. It drops the marker of a clean shutdown and
// the pending removals and truncation, because those describe the original's files and not the copy.
func (m *Manifest) File(epoch uint32) ([]byte, error) {
	delete(m.fields, "closed")
	delete(m.fields, "removing")
	delete(m.fields, "cut_to")
	if m.kind == KindOfManifest {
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

// Without removes the segments that the other manifest also lists. A segment that is being moved to the archive is in
// both lists for a while, and a backup must have it only once.
func (m *Manifest) Without(other *Manifest) error {
	var raw, kept []json.RawMessage
	if err := json.Unmarshal(m.fields["segments"], &raw); err != nil || len(raw) != len(m.Segments) {
		return errors.Join(err, errors.New("segments cannot be read"))
	}
	var list []Segment
	for i, s := range m.Segments {
		if !slices.ContainsFunc(other.Segments, func(o Segment) bool { return o.ID == s.ID }) {
			kept, list = append(kept, raw[i]), append(list, s)
		}
	}
	text, err := json.Marshal(kept)
	m.Segments, m.fields["segments"] = list, text
	return err
}

// Retries for a file that is being replaced, whose name does not exist between two renames.
const (
	replacing      = 2 * time.Millisecond
	replacingTries = 10
)

// ReadReplaced reads a sealed file that a broker may be replacing. It falls back on the previous copy if the
// replacement never completed.
//
// Errors: fs.ErrNotExist; those of sealed.Read.
func ReadReplaced(tree vfs.FS, name, kind string, newest int) (body []byte, version int, err error) {
	for range replacingTries {
		body, version, err = sealed.Read(tree, name, kind, newest)
		if !errors.Is(err, fs.ErrNotExist) || !Exists(tree, name) && !Exists(tree, name+".prev") {
			return body, version, err
		}
		time.Sleep(replacing) // the name is missing for a moment while the broker swaps the files
	}
	return sealed.ReadEither(tree, name, kind, newest)
}

// ReadManifest reads the manifest of a partition. An empty one stands for a log that has none yet.
//
// Errors: *sealed.Error when it is damaged; sealed.ErrNewer; fs.ErrNotExist when the partition is gone.
func ReadManifest(tree vfs.FS, dir string) (Manifest, error) {
	name := path.Join(dir, ManifestName)
	m, err := ReadNaming(tree, name, KindOfManifest)
	if m.CutTo != nil && !Exists(tree, name) { // it is the previous copy, and frames may have been appended since
		m.CutTo = nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return m, err
	}
	if _, serr := tree.Stat(dir); serr != nil {
		return Manifest{}, serr
	}
	return Manifest{kind: KindOfManifest, version: storage.Version, fields: map[string]json.RawMessage{"next_segment": json.RawMessage("0"), "segments": json.RawMessage("[]")}}, nil
}

// ReadNaming reads and decodes a file that lists segments: a partition's MANIFEST or its ARCHIVE, as kind says.
//
// Errors: fs.ErrNotExist; *sealed.Error when it is damaged; sealed.ErrNewer.
func ReadNaming(tree vfs.FS, name, kind string) (Manifest, error) {
	body, version, err := ReadReplaced(tree, name, kind, MaxManifest)
	if err != nil {
		return Manifest{}, err
	}
	m, err := decodeManifest(kind, body, version)
	if err != nil {
		err = &sealed.Error{Path: name, Err: err}
	}
	return m, err
}

// Exists reports whether a file or directory may exist. Only a definite "not found" gives false, so that the caller
// meets any other error when it opens the file.
func Exists(tree vfs.FS, name string) bool {
	_, err := tree.Stat(name)
	return !errors.Is(err, fs.ErrNotExist)
}
