package consume

import (
	"os"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/systemd"
	"github.com/millrace-mq/millrace/internal/logqueue"
)

// printsToJournal reports whether standard output and the log both lead to journald. The output of --exec commands can
// then go through the log's queue, which may drop lines. Any other standard output may be data, even after 2>&1, and a
// job must not be acked if its output was lost.
func printsToJournal(c *cli.Call) bool {
	stdout, isFile := c.Stdout.(*os.File)
	log := logqueue.Of(c.Stderr)
	if !isFile || log == nil {
		return false
	}
	return systemd.ToJournal(c.Getenv, stdout) && systemd.ToJournal(c.Getenv, log.File())
}
