package cli

import (
	"context"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/base/safetext"
)

// Screen is a terminal that a command has for itself.
//
// Ownership: one goroutine, which calls Close in any case.
type Screen struct {
	in, out *os.File
	restore func() error // the terminal as it was
}

// Sequences of ECMA-48 and of xterm: the other screen, the cursor, erasing.
const (
	screenEnter = "\x1b[?1049h\x1b[?25l"
	screenLeave = "\x1b[?25h\x1b[?1049l"
	screenHome  = "\x1b[H"
	lineErase   = "\x1b[K\r\n"
	restErase   = "\x1b[J"
)

// OpenScreen takes over the terminal. It returns nil if standard input or output is not a terminal.
//
// Errors: of the terminal.
func (c *Call) OpenScreen() (*Screen, error) {
	in, isFile := c.Stdin.(*os.File)
	out, _ := safetext.Raw(c.Stdout).(*os.File)
	if !isFile || out == nil || !IsTerminal(in) || !IsTerminal(out) {
		return nil, nil
	}
	restore, err := keysAtOnce(in)
	if err != nil {
		return nil, err
	}
	s := &Screen{in, out, restore}
	if _, err := out.WriteString(screenEnter); err != nil {
		return nil, s.Close()
	}
	return s, nil
}

// Close gives the terminal back as it was.
func (s *Screen) Close() error {
	_, err := s.out.WriteString(screenLeave)
	failed := s.restore()
	if err == nil {
		err = failed
	}
	return err
}

// Size is how many columns and lines there are; 80 and 24 where the terminal does not tell.
func (s *Screen) Size() (columns, lines int) {
	if columns, lines = terminalSize(s.out); columns < 1 || lines < 1 {
		return 80, 24
	}
	return columns, lines
}

// Draw shows lines, as many as there is room for, in place of what is there.
func (s *Screen) Draw(lines []string) error {
	columns, most := s.Size()
	text := []byte(screenHome)
	for i, line := range lines {
		if i == most-1 {
			break
		}
		runes := []rune(Printable(line))
		text = append(append(text, string(runes[:min(len(runes), columns)])...), lineErase...)
	}
	_, err := s.out.Write(append(text, restErase...))
	return err
}

// Key waits so long for a key; 0 = none was pressed, or the context ended.
//
// Errors: of the terminal.
func (s *Screen) Key(ctx context.Context, d time.Duration) (byte, error) {
	for end := time.Now().Add(d); ctx.Err() == nil; {
		left := time.Until(end)
		if left <= 0 {
			break
		}
		ready, err := readable(s.in, int(min(left.Milliseconds()+1, pollEvery)))
		if err != nil {
			return 0, err
		}
		if ready {
			var key [1]byte
			_, err := s.in.Read(key[:])
			return key[0], err
		}
	}
	return 0, nil
}
