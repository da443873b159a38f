package cli

import (
	"context"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

// Screen is a terminal in full-screen mode.
//
// Ownership: one goroutine, which calls Close in any case.
type Screen struct {
	in, out *os.File
	restore func() error // restores the terminal settings
}

// ECMA-48 and xterm sequences for the alternate screen, the cursor and erasing.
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
	out, _ := display.Raw(c.Stdout).(*os.File)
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

// Close restores the terminal.
func (s *Screen) Close() error {
	_, err := s.out.WriteString(screenLeave)
	failed := s.restore()
	if err == nil {
		err = failed
	}
	return err
}

// Size returns the columns and lines of the terminal, or 80 and 24 if they are unknown.
func (s *Screen) Size() (columns, lines int) {
	if columns, lines = terminalSize(s.out); columns < 1 || lines < 1 {
		return 80, 24
	}
	return columns, lines
}

// Draw replaces the screen's content with as many of the lines as fit.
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

// Key waits for a key press. It returns 0 on timeout or when the context ends.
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
