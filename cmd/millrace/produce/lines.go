package produce

import (
	"bufio"
	"bytes"
	"errors"
	"io"

	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
)

// lineReader splits input into lines at each LF. The last line may lack one.
type lineReader struct {
	raw     bool                // keep every other byte: do not remove a byte order mark, or the CR of a CRLF
	longest int                 // bytes of a line
	setting string              // the setting to name when a line is too long, if any
	longer  func() (int, error) // asked once for a higher limit, when a line exceeds longest; may be nil
}

// messageLimit is the setting that limits the line of a message.
const messageLimit = "max_message_bytes"

// each calls take for every line of r without its line ending. The bytes are valid during the call.
//
// Errors: those of r, take and longer; TooLarge for a line that is too long; errUTF16; errOnlyCR.
func (l lineReader) each(r io.Reader, take func(line []byte) error) error {
	in := bufio.NewReaderSize(r, 256<<10)
	// The beginning of a line that does not fit the buffer is kept in pieces. Growing one slice would leave several
	// times as much garbage before the line is refused.
	var pieces [][]byte
	size := 0
	for first := true; ; {
		part, err := in.ReadSlice('\n')
		size += len(part)
		if l.exceeds(size) && l.longer != nil {
			higher, err := l.longer()
			if err != nil {
				return err
			}
			l.longest, l.longer = max(l.longest, higher), nil
		}
		if l.exceeds(size) {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "line", Actual: uint64(size),
				Limit: uint64(l.longest), Setting: l.setting}
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			pieces = append(pieces, bytes.Clone(part))
			continue
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		line := part
		if len(pieces) > 0 {
			line = bytes.Join(append(pieces, part), nil)
		}
		pieces, size = nil, 0
		if first && !l.raw {
			if err := checkStart(line); err != nil {
				return err
			}
			line = textfile.TrimBOM(line)
		}
		first = false
		// Remove the line ending. A line can be empty here only at the end of the input.
		if n := len(line); n == 0 {
			return nil
		} else if line[n-1] == '\n' {
			if line = line[:n-1]; n > 1 && line[n-2] == '\r' && !l.raw {
				line = line[:n-2]
			}
		}
		// At the end of the input err is io.EOF, and the result is nil unless take has failed.
		if terr := take(line); terr != nil || err != nil {
			return terr
		}
	}
}

// exceeds reports whether a line of size bytes, which may include its line ending, is too long.
func (l lineReader) exceeds(size int) bool { return size > l.longest+len("\r\n") }

// lfEndings is a reader that turns each CR or CRLF into LF. No JSON string contains a CR, so one ends a line of JSON.
type lfEndings struct {
	in      io.Reader
	afterCR bool
}

func (e *lfEndings) Read(p []byte) (int, error) {
	n, err := e.in.Read(p)
	if !e.afterCR && bytes.IndexByte(p[:n], '\r') < 0 {
		return n, err
	}
	out := p[:0]
	for _, c := range p[:n] {
		switch {
		case c == '\r':
			out = append(out, '\n')
		case c != '\n' || !e.afterCR:
			out = append(out, c)
		}
		e.afterCR = c == '\r'
	}
	return len(out), err
}

// errUTF16 refuses text that splitting at the byte LF would break.
var errUTF16 = errors.New("the input starts with a UTF-16 byte order mark; convert it to UTF-8, such as with iconv -f UTF-16 -t UTF-8")

// errOnlyCR refuses input that can be either many lines or one message that contains CRs.
var errOnlyCR = errors.New(`the input has CR but no LF line endings; convert it, such as with tr '\r' '\n', or give --raw to send it as one message`)

// checkStart refuses input whose first line shows that it cannot be split at LF.
func checkStart(line []byte) error {
	if textfile.HasUTF16BOM(line) {
		return errUTF16
	}
	if !bytes.HasSuffix(line, []byte("\n")) && bytes.IndexByte(line, '\r') >= 0 {
		return errOnlyCR
	}
	return nil
}
