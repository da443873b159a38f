// Package portfile writes the JSON file of --port-file, which tells scripts where a program listens once it is ready.
package portfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Check tells early that a port file cannot be written, and removes that
// of an earlier run.
func Check(name string) error {
	if name == "" {
		return nil
	}
	info, err := os.Stat(name)
	switch {
	case err == nil && info.IsDir():
		return fmt.Errorf("port file: %s is a directory; name a file in it", name)
	case err == nil:
		if err := os.Remove(name); err != nil {
			return fmt.Errorf("port file: %w", err)
		}
	case !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("port file: %w", err)
	}
	probe, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*")
	if err != nil {
		return fmt.Errorf("port file %s: its directory cannot be written: %w", name, errors.Unwrap(err))
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// Write makes the file appear with all of its content at once. An empty
// name is no file.
func Write[P any](name string, p P) error {
	if name == "" {
		return nil
	}
	line, err := json.Marshal(p)
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*")
	if err != nil {
		return err
	}
	_, err = f.Write(append(line, '\n'))
	if err = errors.Join(err, f.Chmod(0o644), f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}
