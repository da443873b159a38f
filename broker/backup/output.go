package backup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
)

// write calls work to write a backup file to a file, or to standard output for -.
func write(env Env, file string, work func(io.Writer) error) error {
	if file == "-" {
		return toStdout(env, work)
	}
	return toFile(file, work)
}

// toStdout writes a backup file to standard output, which must not be a terminal. A file that the shell has created is
// made private first, like one that is named.
func toStdout(env Env, work func(io.Writer) error) error {
	f, ok := display.Raw(env.Stdout).(*os.File)
	if !ok {
		return work(env.Stdout)
	}
	switch info, err := f.Stat(); {
	case err != nil:
		return err
	case info.Mode()&os.ModeCharDevice != 0:
		return usagef("backup: standard output is a terminal; specify a file")
	case info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0:
		if err := f.Chmod(0o600); err != nil {
			return fmt.Errorf("others could read the backup: %w; set umask 077 before the shell creates the file, or name the file instead of redirecting to it", err)
		}
	}
	return work(env.Stdout)
}

// toFile writes to a temporary file, syncs it and renames it to name, so that a failed backup leaves an earlier backup
// file intact. An existing named pipe or device is written to directly.
func toFile(name string, work func(io.Writer) error) error {
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return toDevice(name, info.Mode(), work)
	}
	dir := filepath.Dir(name)
	f, err := os.CreateTemp(dir, filepath.Base(name)+".*.unfinished")
	if errors.Is(err, fs.ErrNotExist) {
		return &Error{NotFound, err}
	}
	if err != nil {
		return err
	}
	err = work(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	// Sync the directory, so that the rename is durable.
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	serr := platform.SyncDir(d)
	if serr != nil {
		serr = fmt.Errorf("%s is complete, but its directory entry may not be durable: %w", name, serr)
	}
	return errors.Join(serr, d.Close())
}

// toDevice writes into a pipe or a device.
func toDevice(name string, mode fs.FileMode, work func(io.Writer) error) error {
	if mode.IsDir() {
		return usagef("backup: %s is a directory; specify a file", name)
	}
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	err = work(f)
	if err == nil && mode&os.ModeDevice != 0 && mode&os.ModeCharDevice == 0 { // a disk
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
