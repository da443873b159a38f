package systemd

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"github.com/millrace-mq/millrace/internal/platform"
)

// ToJournal reports whether journald reads what is written to a file: JOURNAL_STREAM names its device and inode
// (systemd.exec(5)).
func ToJournal(getenv func(name, otherwise string) string, file *os.File) bool {
	text := getenv("JOURNAL_STREAM", "")
	if text == "" {
		return false
	}
	info, err := file.Stat()
	if err != nil {
		return false
	}
	inode, ok := platform.InodeOf(info)
	return ok && text == fmt.Sprintf("%d:%d", inode.Device, inode.Number)
}

// Priorities returns a writer for a slog handler that prefixes each line with its journald priority (sd-daemon(3)),
// so that journalctl -p err finds errors.
func Priorities(next io.Writer) io.Writer { return &priorities{next} }

type priorities struct{ next io.Writer }

// priorityOf matches the levels as slog writes them: after the time and before any user-supplied text.
var priorityOf = []struct{ level, priority string }{{"ERROR", "<3>"}, {"WARN", "<4>"}, {"INFO", "<6>"}, {"DEBUG", "<7>"}}

// Write writes one line with its priority.
func (w *priorities) Write(line []byte) (int, error) {
	_, level, _ := bytes.Cut(line, []byte("level"))
	level = bytes.TrimLeft(level, `":=`)
	for _, row := range priorityOf {
		if bytes.HasPrefix(level, []byte(row.level)) {
			n, err := w.next.Write(append([]byte(row.priority), line...))
			return max(n-len(row.priority), 0), err
		}
	}
	return w.next.Write(line)
}
