package backupstore

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/storage/sealed"
)

const (
	// Version is that of the format.
	Version    = 1
	recordKind = "backup-record"

	maxExtent = 1 << 20   // bytes under one checksum
	maxData   = 8 << 20   // bytes of a data object
	maxRecord = 512 << 20 // bytes of a record, also when decompressed

	chainPrefix      = "chain-"
	unfinishedSuffix = ".unfinished"

	// Markers are empty objects in a chain.
	prunedName  = "millrace-pruned"  // it is being deleted
	keptName    = "millrace-kept"    // its source has had another history since, so it is never pruned
	damagedName = "millrace-damaged" // it must not be continued
)

// ownName matches every name that this package creates: the chain, a record's number, and a temporary suffix.
var ownName = regexp.MustCompile(`^chain-(\d{8})/(?:(\d{9})\.record|[0-9a-f]{64}\.data|millrace-(?:pruned|kept|damaged))(\.\d+\.unfinished)?$`)

// ID identifies a record. Both numbers start at 1.
type ID struct {
	Chain  int `json:"chain"`
	Number int `json:"number"`
}

// String returns CHAIN/NUMBER.
func (id ID) String() string { return fmt.Sprintf("%d/%d", id.Chain, id.Number) }

func (id ID) name() string { return fmt.Sprintf("%s%09d.record", chainDir(id.Chain), id.Number) }

func chainDir(chain int) string { return fmt.Sprintf("%s%08d/", chainPrefix, chain) }

// Point describes a moment that can be restored.
type Point struct {
	ID
	Head    backupfile.Head `json:"head"`              // of the backup file that a restore makes of it
	Missing []string        `json:"missing,omitempty"` // topics that could not be copied; their files must not be used
	Topics  []string        `json:"-"`                 // that it has, sorted; known only if the chain was read from its start
}

// TimeLayout shows the time of a point exactly.
const TimeLayout = "2006-01-02T15:04:05.000000000Z07:00"

// String returns the ID and the time.
func (p Point) String() string { return p.ID.String() + " of " + p.Head.Cut.UTC().Format(TimeLayout) }

// Stamp is what a record says about the backup that stored it. Release 0.5.0 ignores it, and leaves it zero.
type Stamp struct {
	Writer string        `json:"writer,omitempty"` // its machine and source, which a restart does not change
	Every  time.Duration `json:"every,omitempty"`  // between its rounds

	// Steady is the time by a clock that cannot jump: it begins at the store's first cut, and advances only while a
	// backup runs. So two records are at least as far apart as it says.
	Steady time.Time `json:"steady,omitzero"`

	Verified int `json:"verified,omitempty"` // how many records of the chain have been read back
}

// record is the content of a .record object.
type record struct {
	Point
	Stamp
	Unordered  bool     `json:"unordered,omitempty"`  // this or an earlier record of the chain has an earlier cut than the one before it
	Unfinished bool     `json:"unfinished,omitempty"` // it saves the progress of a long copy, and is no point
	Previous   string   `json:"previous,omitempty"`   // SHA-256 of the record before it
	Replaces   ID       `json:"replaces,omitzero"`    // the last record of the chain that ends with this point
	Objects    []object `json:"objects,omitempty"`
	Changes    []change `json:"changes,omitempty"`

	sum  string // SHA-256 of the object
	size int64
}

// complete reports whether the record is a point from which every topic can be restored.
func (r *record) complete() bool { return !r.Unfinished && len(r.Missing) == 0 }

// steady returns the record's time by the clock that cannot jump (Stamp.Steady). Release 0.5.0 did not record that
// time, so its records use their cut instead.
func (r *record) steady() time.Time {
	if r.Steady.IsZero() {
		return r.Head.Cut
	}
	return r.Steady
}

// object is a .data object.
type object struct {
	SHA256 string `json:"sha256"`
	Size   int64  `json:"size"`
}

func (o object) name(chain int) string { return chainDir(chain) + o.SHA256 + ".data" }

// File is what a writer knows of a stored file.
type File struct {
	Name string `json:"name,omitempty"` // in a data directory
	Size int64  `json:"size,omitempty"`

	// Sum is the checksum of the part of the file at SumPos by which the writer recognizes it.
	SumPos int64  `json:"sum_pos,omitempty"`
	Sum    uint64 `json:"sum,omitempty,string"`
}

// change is the new state of the file with a key. Without a name, the file is removed.
type change struct {
	Key string `json:"key"`
	File
	Append  bool     `json:"append,omitempty"` // Extents follow the earlier content instead of replacing it
	Extents []extent `json:"extents,omitempty"`
	Data    []byte   `json:"data,omitempty"` // the whole content, instead of Extents
}

// extent is a range of one of the record's objects.
type extent struct {
	Object int    `json:"object"`
	Pos    int64  `json:"pos"`
	Size   int64  `json:"size"`
	Sum    uint64 `json:"xxhash64,string"`
}

func digest(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

func (r *record) encode() ([]byte, error) {
	var body bytes.Buffer
	zip := gzip.NewWriter(&body)
	err := errors.Join(json.NewEncoder(zip).Encode(r), zip.Close())
	return sealed.Encode(recordKind, Version, body.Bytes()), err
}

// decodeRecord decodes the record with that ID. The store is untrusted, so it checks every object name, size and range
// before anything is read by them.
func decodeRecord(id ID, data []byte) (*record, error) {
	body, _, err := sealed.Decode(id.name(), data, recordKind, Version)
	if err != nil {
		return nil, err
	}
	zip, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r := &record{sum: digest(data), size: int64(len(data))}
	if err := json.NewDecoder(io.LimitReader(zip, maxRecord)).Decode(r); err != nil {
		return nil, err
	}
	if r.ID != id {
		return nil, fmt.Errorf("it holds record %s", r.ID)
	}
	for _, o := range r.Objects {
		if o.Size <= 0 || o.Size > maxData || !ownName.MatchString(o.name(id.Chain)) {
			return nil, errors.New("it names an invalid object")
		}
	}
	invalid := func(e extent) bool {
		return e.Object < 0 || e.Object >= len(r.Objects) || e.Size <= 0 || e.Size > maxExtent || e.Pos < 0 || e.Pos > r.Objects[e.Object].Size-e.Size
	}
	for _, c := range r.Changes {
		if slices.ContainsFunc(c.Extents, invalid) {
			return nil, errors.New("it names an invalid range")
		}
	}
	return r, nil
}
