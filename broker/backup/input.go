package backup

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
)

// input is a backup file that is being restored.
type input struct {
	io.Reader
	size   int64  // 0 = unknown
	point  string // of a store
	notes  []string
	stored *pointReader // the Reader, if it comes from a store

	// finish releases it, and completes notes. It takes the restore's error, and returns that or its cause.
	finish func(error) error
}

// IsStore reports whether a backup's name is that of a store, which is a directory or a URL, and not of a backup file.
func IsStore(name string) bool {
	info, err := os.Stat(name)
	return backupstore.IsURL(name) || name != "-" && err == nil && info.IsDir()
}

// openInput opens what a restore reads: a backup file, standard input for -, or a point of a store. The options that
// select a point are an error for a backup file.
func openInput(ctx context.Context, env Env, name string, topics []string, o PointOptions) (*input, error) {
	if IsStore(name) {
		return openPoint(ctx, env, name, topics, o)
	}
	from, size, err := openBackupFile(env, name)
	if err != nil {
		return nil, err
	}
	finish := func(err error) error {
		_ = from.Close() // opened read-only
		return err
	}
	if o != (PointOptions{}) {
		return nil, finish(usagef("%s is an archive of one moment; --at and --allow-partial need the store of a backup with --follow", name))
	}
	return &input{Reader: from, size: size, finish: finish}, nil
}

// openBackupFile opens a file, or standard input for -. The size is 0 if it is unknown.
func openBackupFile(env Env, name string) (from io.ReadCloser, size int64, err error) {
	if name == "-" {
		return io.NopCloser(env.Stdin), 0, nil
	}
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, &Error{NotFound, err}
	}
	if err != nil {
		return nil, 0, err
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		size = info.Size()
	}
	return f, size, nil
}

// counted reports the bytes read as progress.
type counted struct {
	r io.Reader
	p Progress
}

// Read implements io.Reader.
func (c *counted) Read(b []byte) (int, error) {
	n, err := c.r.Read(b)
	c.p.Add(int64(n))
	return n, err
}
