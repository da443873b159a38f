package serve

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
)

// This file decides which directory a path to a broker's data means.

// DataDirExists reports whether a broker, a restore or an offline user command has written to dir. A directory that exists
// but may not be searched counts too, so that a permission error is reported instead of starting empty elsewhere.
func DataDirExists(dir string) bool {
	if _, err := os.Stat(dir); err != nil {
		return false
	}
	for _, name := range []string{"NODE", "LOCK", "ACCESS", "topics"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil || errors.Is(err, fs.ErrPermission) {
			return true
		}
	}
	return false
}

// ResolveDataDir expands ~ and variables in the value of a flag as storage.data_dir does. A literal path that already is a
// data directory is kept, with a warning.
func ResolveDataDir(c *cli.Call, dir string) (string, error) {
	expanded, err := parse.Path(dir, func(name string) string { return c.Getenv(name, "") })
	switch {
	case expanded != dir && DataDirExists(dir):
		c.Notice("warning: using the literal path %q because it already is a data directory", dir)
		return dir, nil
	case err != nil:
		return "", cli.Usagef("data directory %q: %w", dir, err)
	}
	return expanded, nil
}
