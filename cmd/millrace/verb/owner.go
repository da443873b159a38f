package verb

import (
	"os"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
)

// WarnOfOwner warns if root is about to write into another user's data directory, because that user's broker could not
// read the new files. It is no error, since a script may change their owner afterwards.
func WarnOfOwner(c *cli.Call, dir string) {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return // the command creates a missing directory, or reports the error
	}
	if inode, ok := platform.InodeOf(info); ok && inode.Owner != 0 {
		c.Notice("warning: the directory belongs to user %d, who cannot read files that root creates; "+
			"before you start the broker, run: chown -R %[1]d %s", inode.Owner, display.ShellWord(dir))
	}
}
