package system

import (
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// go test reuses a result while the test binary is the same, and so are the environment variables and the files of
// its module that it read through package os. It sees neither what a child process reads, nor files of another
// module. make test therefore puts checksums of the repository into these variables.
const (
	sourcesVariable        = "TEST_SOURCES"
	gatewaySourcesVariable = "TEST_GATEWAY_SOURCES"
)

// binaryTime is the modification time of the programs in bin/test. go test records that of each program that a test
// starts, and go build renews it even if the program is up to date.
var binaryTime = time.Unix(1e9, 0)

// DependOnSources makes `make test` run the calling package again after a change to any file outside the gateway,
// other than a Go test or a Markdown page. Binary, Gateway, Tool and Launch call it.
func DependOnSources() {
	os.Getenv(sourcesVariable)
}

// DependOnFixture makes go test run the calling package again after a change below dir, and returns dir. It is for
// fixtures that are read with vfs.OS, which opens files without package os.
func DependOnFixture(t testing.TB, dir string) string {
	t.Helper()
	// Reading a directory records the size and modification time of each entry.
	err := fs.WalkDir(os.DirFS(dir), ".", func(_ string, _ fs.DirEntry, err error) error { return err })
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// Repository is os.DirFS for tests that walk the repository from its root. With os.DirFS, their results would
// depend on the modification times of .git and bin, which even `git status` changes.
func Repository(root string) fs.FS {
	return repository{FS: os.DirFS(root), root: root}
}

type repository struct {
	fs.FS
	root string
}

// ReadDir implements fs.ReadDirFS. It leaves out the root's hidden entries and what make writes there.
func (r repository) ReadDir(name string) ([]fs.DirEntry, error) {
	if name != "." {
		return fs.ReadDir(r.FS, name)
	}
	// This records the root's own modification time, which changes when an entry is added or removed.
	if _, err := os.Stat(r.root); err != nil {
		return nil, err
	}
	fd, err := unix.Open(r.root, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	dir := os.NewFile(uintptr(fd), r.root)
	defer dir.Close()
	entries, err := dir.ReadDir(-1)
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		return strings.HasPrefix(e.Name(), ".") || slices.Contains([]string{"bin", "data", "dist"}, e.Name())
	})
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return entries, err
}

// Stat implements fs.StatFS, without which fs.WalkDir would open the root.
func (r repository) Stat(name string) (fs.FileInfo, error) {
	return fs.Stat(r.FS, name)
}
