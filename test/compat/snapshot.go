package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// Snapshot is a file with the facts of the newest release that are still promised.
type Snapshot struct {
	File      string
	Changelog string // the path of CHANGELOG.md
}

// SnapshotIn returns the snapshot with a name, such as api.txt, in the repository at root.
func SnapshotIn(root, name string) Snapshot {
	return Snapshot{File: filepath.Join(root, "test", "compat", "testdata", name), Changelog: filepath.Join(root, "CHANGELOG.md")}
}

// snapshotFiles guards the files, because parallel tests update the same one.
var snapshotFiles sync.Mutex

// Read returns the facts.
func (s Snapshot) Read() (Listing, error) {
	snapshotFiles.Lock()
	defer snapshotFiles.Unlock()
	return s.read()
}

func (s Snapshot) read() (Listing, error) {
	text, err := os.ReadFile(s.File)
	return Parse(string(text)), err
}

// Check returns an error that lists the facts which today lacks. With update, it first removes those from the snapshot
// that the changelog names. It never adds a fact, so the released programs can be checked against the same snapshot.
func (s Snapshot) Check(today Listing, update bool) error {
	snapshotFiles.Lock()
	defer snapshotFiles.Unlock()
	promised, err := s.read()
	if err != nil {
		return err
	}
	changelog, err := os.ReadFile(s.Changelog)
	if err != nil {
		return err
	}
	names := unreleasedNames(string(changelog))

	var broken []string
	for _, fact := range Missing(promised, today) {
		name := names.findIn(fact)
		switch {
		case name == "":
			broken = append(broken, fact+"\t(not in the changelog)")
		case update:
			delete(promised, fact)
		default:
			broken = append(broken, fact+"\t(in the changelog as `"+name+"`)")
		}
	}
	if update {
		if err := os.WriteFile(s.File, []byte(promised.String()), 0o644); err != nil {
			return err
		}
	}
	if len(broken) == 0 {
		return nil
	}
	return fmt.Errorf("these facts of %s are not true of this tree. Keep them, or name each change in the changelog and run make compat-update:\n%s",
		filepath.Base(s.File), strings.Join(broken, "\n"))
}
