package backupfile

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// SeedRoot, in a member's data directory, has a directory for each topic that is being restored, with the logs that its
// first replicas start with. It survives a restart, because the topic may have been created meanwhile.
const SeedRoot = "restoring"

// headroom is what a restore leaves free for a running broker's other topics, or a quarter of a smaller disk.
const headroom = 256 << 20

// RoomOn returns the check for Options.Room when a restore writes to the disk of a running broker. The check refuses a
// file that would leave less than headroom free, so that a restore cannot stop the other topics. A disk that reports no
// size is not limited.
func RoomOn(disk vfs.FS) func(bytes int64) error {
	return func(bytes int64) error {
		free, total, err := disk.Space()
		keep := min(headroom, total/4)
		if err != nil || total == 0 || free >= keep+uint64(bytes) {
			return err
		}
		return &protocol.Error{Code: protocol.NoSpace, Detail: fmt.Sprintf("the restore would leave less than %d MiB free for other topics", keep>>20),
			Hint: "free disk space and run it again"}
	}
}
