package annotate

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"iter"
	"strings"
)

// Style configures the output of Describe.
type Style struct {
	Base  int64 // added to each position: where the frame starts in its file or stream
	Bytes int   // bytes of one field that are shown; 0 = 64, less than 0 = all
}

const hexPerLine = 8

// Describe writes parts as an annotated hex dump, with one line per field: position, bytes, name, value. Lines for
// malformed fields begin with "!!".
//
//	err := annotate.Describe(os.Stdout, annotate.Explain(frame, 8), annotate.Style{})
//
// Errors: those of w.
func Describe(w io.Writer, parts iter.Seq[Part], style Style) error {
	var line bytes.Buffer
	for p := range parts {
		line.Reset()
		style.describe(&line, p)
		if _, err := w.Write(line.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

// describe formats one field of a frame for the hex dump: its position, its first bytes, and its name and value or what
// is wrong with it. Further bytes continue on the following lines, up to the limit s.Bytes, and a last line counts
// those that are left out.
func (s *Style) describe(w *bytes.Buffer, p Part) {
	shown, most := p.Bytes, cmp.Or(s.Bytes, 64)
	hidden := 0
	if most > 0 && len(shown) > most {
		shown, hidden = shown[:most], len(shown)-most
	}
	first := shown[:min(hexPerLine, len(shown))]
	position := s.Base + int64(p.Pos)
	fmt.Fprintf(w, "%06x  %-23s  ", position, hexText(first))
	if p.Wrong {
		w.WriteString("!! " + wrongText(p))
	} else {
		fmt.Fprintf(w, "%-22s  %s", p.Name, p.Value)
	}
	w.WriteByte('\n')
	for pos := len(first); pos < len(shown); pos += hexPerLine {
		fmt.Fprintf(w, "%06x  %s\n", position+int64(pos), hexText(shown[pos:min(pos+hexPerLine, len(shown))]))
	}
	if hidden > 0 {
		fmt.Fprintf(w, "%06x  … %d more\n", position+int64(len(shown)), hidden)
	}
}

// wrongText returns the message of a malformed part, prefixed with the field's name unless it has that already.
func wrongText(p Part) string {
	if strings.Contains(p.Value, "field "+p.Name) {
		return p.Value
	}
	return p.Name + ": " + p.Value
}

func hexText(b []byte) string { return fmt.Sprintf("% x", b) }
