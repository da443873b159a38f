// Package nodefile defines NODE, the sealed file that identifies a data directory.
//
// All formats have the same body. The number only keeps out the releases that would misread the directory. Format 9
// keeps out those before 0.10.0, and format 10 keeps out 0.10.0 too. Formats 1 to 8 are read, but not written.
package nodefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"

	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The file's name, its kind of sealed file, and the newest format.
const (
	Name    = "NODE"
	Kind    = "node"
	Version = 10
)

// baseVersion is the format of a directory at releases.BaseLevel.
const baseVersion = 9

// Node is the content of NODE.
type Node struct {
	ID      uint64 `json:"id"`
	Clean   bool   `json:"clean"`             // the last run ended in order
	Cluster uint64 `json:"cluster,omitempty"` // 0 = standalone
	Journal bool   `json:"journal,omitempty"` // the journal must be replayed

	// Level is the highest metadata level that a standalone broker may have used. A member has its level in CLUSTER.
	Level uint32 `json:"level,omitempty"`
}

// Read reads NODE, or its previous copy if NODE is damaged. That copy does not tell how the last run ended, so it is
// not Clean.
//
// Errors: fs.ErrNotExist; *sealed.Error.
func Read(disk vfs.FS) (n Node, err error) {
	body, _, err := sealed.ReadEither(disk, Name, Kind, Version)
	_, unusable := errors.AsType[*sealed.Error](err)
	damaged := unusable && !errors.Is(err, sealed.ErrNewer)
	if damaged {
		if previous, _, failed := sealed.Read(disk, Name+".prev", Kind, Version); failed == nil {
			body, err = previous, nil
		}
	}
	if err != nil {
		return n, err
	}
	if err := json.Unmarshal(body, &n); err != nil {
		return n, &sealed.Error{Path: Name, Err: err}
	}
	n.Clean = n.Clean && !damaged
	return n, nil
}

// Write replaces NODE durably, with a level of at least releases.BaseLevel. An older release ignores the level, and is
// kept out by the format.
func Write(disk vfs.FS, n Node) error {
	n.Level = max(n.Level, uint32(releases.BaseLevel))
	body, err := json.Marshal(n)
	if err != nil {
		return err
	}
	version := baseVersion
	if n.Level > uint32(releases.BaseLevel) {
		version = Version
	}
	return sealed.Write(disk, Name, Kind, version, append(body, '\n'))
}

// Enroll replaces NODE and its previous copy, so that damage to NODE cannot bring back a standalone identity or a lower
// level. The caller holds the directory's lock.
func Enroll(disk vfs.FS, n Node) error {
	if err := Write(disk, n); err != nil {
		return err
	}
	return Write(disk, n)
}

// Raise brings a standalone broker's directory to releases.BaseLevel. It must succeed before anything else is written
// there, because an older release would misread that. It changes nothing in a directory that has the level, has no
// NODE, or belongs to a member. The caller holds the directory's lock.
func Raise(disk vfs.FS) error {
	if !sealed.EitherIsBelow(disk, Name, Kind, baseVersion) {
		return nil
	}
	n, err := Read(disk)
	if err != nil || n.Cluster != 0 {
		return err
	}
	if err := Enroll(disk, n); err != nil {
		return NotRaised(Name, err)
	}
	return nil
}

// NotRaised returns the error for a failure to record releases.BaseLevel in a file.
func NotRaised(name string, cause error) error {
	remedy := "remove the cause"
	if vfs.NoSpace(cause) {
		remedy = "free some space on the disk"
	}
	return fmt.Errorf("cannot record in %s that releases before %s must no longer open this directory: %w; no data has changed: %s, and try again",
		name, releases.At(releases.BaseLevel).Version, cause, remedy)
}

// ErrMember is the error of RefuseMember.
var ErrMember = errors.New("the directory belongs to a member of a cluster")

// RefuseMember returns ErrMember, followed by advice, for a member's directory, also if it has lost its NODE file.
// Otherwise a missing or damaged NODE is left to the caller.
func RefuseMember(disk vfs.FS, advice string) error {
	n, err := Read(disk)
	if _, damaged := errors.AsType[*sealed.Error](err); err != nil && !damaged && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if n.Cluster != 0 {
		return fmt.Errorf("%w (cluster %016x): %s", ErrMember, n.Cluster, advice)
	}
	if _, err := disk.Stat("raft/MANIFEST"); err == nil {
		return fmt.Errorf("%w, and its %s file is missing or damaged; see docs/operations/cluster-failures.md", ErrMember, Name)
	}
	return nil
}
