package backupfile

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The name of the directory in which a restore prepares its topics, inside the data directory.
const (
	StagePrefix = "restore-"
	StageSuffix = ".unfinished"
)

// IsStage reports whether an entry of a data directory belongs to a restore that is running or was interrupted.
func IsStage(name string) bool {
	return strings.HasPrefix(name, StagePrefix) && strings.HasSuffix(name, StageSuffix)
}

// RefuseUnfinishedRestore fails for a data directory that holds a restore, but no topics yet. A broker would start
// empty there, and the restore could then not continue.
func RefuseUnfinishedRestore(disk vfs.FS) error {
	if Exists(disk, catalog.Root) {
		return nil
	}
	entries, err := disk.ReadDir(".")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if IsStage(e.Name) {
			return fmt.Errorf("a restore into it has not finished: run millrace restore again, or remove %q to start without its data", e.Name)
		}
	}
	return nil
}
