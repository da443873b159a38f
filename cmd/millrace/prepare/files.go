package prepare

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// fileSet collects the changes to a directory, so that nothing is written before all input has been checked. Only the
// owner can read what it writes.
type fileSet struct {
	root    string
	pending []file
}

type file struct {
	name     string // within root, with slashes
	content  string
	replaces bool
}

func (s *fileSet) create(name, content string) {
	s.pending = append(s.pending, file{name: name, content: content})
}

func (s *fileSet) replace(name, content string) {
	s.pending = slices.DeleteFunc(s.pending, func(f file) bool { return f.name == name })
	s.pending = append(s.pending, file{name: name, content: content, replaces: true})
}

func (s *fileSet) path(name string) string { return filepath.Join(s.root, name) }

// read returns the text that a key, certificate or secret will have after save.
func (s *fileSet) read(name string) ([]byte, error) {
	if text, ok := s.pendingText(name); ok {
		return text, nil
	}
	return textfile.ReadPEM(s.path(name))
}

// readText returns the text that a configuration will have after save.
func (s *fileSet) readText(name string) ([]byte, error) {
	if text, ok := s.pendingText(name); ok {
		return text, nil
	}
	text, err := textfile.ReadFile(s.path(name), textfile.MaxFileBytes)
	return textfile.Decode(text), err
}

func (s *fileSet) pendingText(name string) ([]byte, bool) {
	for _, f := range s.pending {
		if f.name == name {
			return []byte(f.content), true
		}
	}
	return nil, false
}

func (s *fileSet) names() (names []string) {
	for _, f := range s.pending {
		names = append(names, f.name)
	}
	return names
}

// requireEmpty returns an error if dir exists and has entries, so that a command never mixes its files with existing
// ones.
func (s *fileSet) requireEmpty(dir string) error {
	entries, err := os.ReadDir(s.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if len(entries) > 0 {
		return fmt.Errorf("%s is not empty, and nothing was written", s.path(dir))
	}
	return err
}

// save writes the files durably and in order.
func (s *fileSet) save() error {
	for _, f := range s.pending {
		if err := f.save(s.path(f.name)); err != nil {
			return fmt.Errorf("%w; remove the directories that this command added, and repeat it", err)
		}
	}
	return nil
}

// save writes the file durably, readable only by its owner. It refuses to overwrite an existing file unless f.replaces
// is set, and then replaces it atomically.
func (f file) save(target string) (err error) {
	dir := filepath.Dir(target)
	if err := platform.MakeDirs(dir); err != nil {
		return err
	}
	var out *os.File
	if f.replaces {
		out, err = os.CreateTemp(dir, ".new-")
	} else {
		out, err = os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	}
	if err != nil {
		return err
	}
	_, err = out.WriteString(f.content)
	err = errors.Join(err, out.Sync(), out.Close())
	if err == nil && f.replaces {
		err = os.Rename(out.Name(), target)
	}
	if err != nil {
		return errors.Join(err, os.Remove(out.Name()))
	}
	return platform.SyncPath(dir)
}
