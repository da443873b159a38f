package serve

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/broker/config"
)

// mountRecord is the content of storage.mount_record. It names the mount point and not the data or the device, so a
// restore and a new disk need no further step, and files that lie below the mount point do not pass for the data.
type mountRecord struct {
	DataDir    string `json:"data_dir"`
	MountPoint string `json:"mount_point"`
}

// requireVolume fails if the volume that held the data directory at the last start is not mounted. Otherwise it records
// the present one. The error is not one of the configuration, so a service manager keeps trying until the mount exists.
func requireVolume(s *config.Storage, log *slog.Logger) error {
	if s.MountRecord == "off" || s.InMemory > 0 {
		return nil
	}
	dir, err := filepath.Abs(s.DataDir)
	if err != nil {
		return err
	}
	last, err := readMountRecord(s.MountRecord)
	if err != nil {
		return fmt.Errorf("storage.mount_record: %w; check that the volume of %s is mounted, and delete %s",
			err, dir, s.MountRecord)
	}
	if last.DataDir == dir && mountPointOf(last.MountPoint) != last.MountPoint {
		return fmt.Errorf("data directory %s was on a volume at %s, which is not mounted: mount it, "+
			"or to start without that volume, delete %s", dir, last.MountPoint, s.MountRecord)
	}
	present := mountRecord{DataDir: dir, MountPoint: mountPointOf(dir)}
	if present == last {
		return nil
	}
	// A full system disk must not stop a broker whose own volume is in order.
	if err := present.write(s.MountRecord); err != nil {
		log.Warn("cannot write storage.mount_record, so the next start may not notice a missing volume", "error", err)
	}
	return nil
}

// readMountRecord returns the zero value if the file does not exist.
func readMountRecord(file string) (r mountRecord, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}
	err = json.Unmarshal(text, &r)
	return r, err
}

// write replaces the file durably, since a volume most often goes missing after a loss of power.
func (r mountRecord) write(file string) error {
	f, err := os.Create(file + ".new")
	if err != nil {
		return err
	}
	if err := errors.Join(json.NewEncoder(f).Encode(r), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), file); err != nil {
		return err
	}
	parent, err := os.Open(filepath.Dir(file))
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}

// mountPointOf returns the directory at which the file system of an absolute path begins. The path need not exist.
// It compares devices, because in systemd's sandbox the table of mounts always lists the data directory.
func mountPointOf(path string) string {
	parent := filepath.Dir(path)
	if parent == path {
		return path
	}
	resolved, err := filepath.EvalSymlinks(path)
	switch {
	case err != nil:
		return mountPointOf(parent)
	case resolved != path:
		return mountPointOf(resolved)
	case deviceOf(path) == deviceOf(parent):
		return mountPointOf(parent)
	}
	return path
}
