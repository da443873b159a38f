// Package nodefile defines NODE, the sealed file that identifies a data directory.
//
// Format 1 is a standalone broker's. Format 2 adds the cluster id, and versions without clustering refuse it:
// serving a replica's logs alone would make them diverge from the other replicas. Format 3 is that of a
// directory whose journal may hold acknowledged messages, which versions without a journal would lose. Format 4
// is permanent: the directory may hold records or settings that version 0.1.0 would skip or misread. Format 5 is
// permanent too: a standalone broker has reached a level at which version 0.5.0 would deliver aborted messages.
// Format 6 is the same for version 0.6.0, which would misread the steps of flows, and format 7 for version 0.7.0,
// which would skip the records of level 7. Format 8 keeps version 0.8.0 from the data of level 8, and format 9 keeps
// version 0.9.0 from that of level 9.
package nodefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The file's name, its kind of sealed file, and the newest format.
const (
	Name    = "NODE"
	Kind    = "node"
	Version = 9
)

// From these metadata levels on, NODE, or a member's CLUSTER file, has a format that older releases refuse. They would
// ignore the level itself.
const (
	LevelRefusedBy050 = 5
	LevelRefusedBy060 = 6
	LevelRefusedBy070 = 7
	LevelRefusedBy080 = 8
	RefusedLevel      = 9 // by all releases up to 0.9.0
)

// Node is the content of NODE.
type Node struct {
	ID      uint64 `json:"id"`
	Clean   bool   `json:"clean"`             // the last run ended in order
	Cluster uint64 `json:"cluster,omitempty"` // 0 = standalone
	Journal bool   `json:"journal,omitempty"` // the journal must be replayed

	Raised bool `json:"raised,omitempty"` // version 0.1.0 must not open the directory

	// Level is the highest metadata level that a standalone broker may have used. Releases up to 0.3.0 ignore it.
	Level uint32 `json:"level,omitempty"`
}

// Read reads NODE, or its previous copy if NODE is damaged.
//
// Errors: fs.ErrNotExist; *sealed.Error.
func Read(disk vfs.FS) (n Node, err error) {
	body, _, err := sealed.ReadEither(disk, Name, Kind, Version)
	if _, damaged := errors.AsType[*sealed.Error](err); damaged && !errors.Is(err, sealed.ErrNewer) {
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
	return n, nil
}

// Write replaces NODE durably. It uses the oldest format that can hold n, so that an older release refuses the
// directory only if it would misread the data.
func Write(disk vfs.FS, n Node) error {
	body, err := json.Marshal(n)
	if err != nil {
		return err
	}
	version := 1
	switch {
	case n.Level >= RefusedLevel:
		version = 9
	case n.Level >= LevelRefusedBy080:
		version = 8
	case n.Level >= LevelRefusedBy070:
		version = 7
	case n.Level >= LevelRefusedBy060:
		version = 6
	case n.Level >= LevelRefusedBy050:
		version = 5
	case n.Raised:
		version = 4
	case n.Journal:
		version = 3
	case n.Cluster != 0:
		version = 2
	}
	return sealed.Write(disk, Name, Kind, version, append(body, '\n'))
}

// Enroll marks a directory as a cluster member's. The caller holds the directory's lock. The previous copy is
// replaced too, so that damage to NODE cannot bring back a standalone identity.
func Enroll(disk vfs.FS, n Node) error {
	if err := Write(disk, n); err != nil {
		return err
	}
	return Write(disk, n)
}

// Raise gives format 4 to a directory that no broker has open, and an identity if it has none. The caller holds the
// directory's lock.
func Raise(disk vfs.FS) error {
	n, err := Read(disk)
	if errors.Is(err, fs.ErrNotExist) {
		n, err = Node{ID: rand.Uint64() | 1, Clean: true}, nil
	}
	if err != nil {
		return err
	}
	n.Raised = true
	return Enroll(disk, n)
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
		return fmt.Errorf("%w, and its %s file is missing or damaged; see docs/operations/cluster.md", ErrMember, Name)
	}
	return nil
}
