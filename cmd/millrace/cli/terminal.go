package cli

import (
	"io"
	"os"

	"github.com/millrace-mq/millrace/internal/display"
)

// IsTerminal reports whether a stream of the command is a terminal.
func IsTerminal(stream any) bool {
	if w, ok := stream.(io.Writer); ok {
		stream = display.Raw(w)
	}
	f, ok := stream.(*os.File)
	return ok && isDevice(f)
}

// escapeTerminal returns a writer that escapes control characters if w is a terminal, and w otherwise. Every
// command writes through it, so no text from a message or a name can act on the terminal.
func escapeTerminal(w io.Writer) io.Writer {
	if IsTerminal(w) {
		return display.NewWriter(display.Raw(w))
	}
	return w
}
