package nc

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// The directions as they are printed.
const (
	toBroker = "→"
	toClient = "←"
)

// displayOptions holds the display options for frames.
type displayOptions struct {
	heads   bool // one line for each
	words   bool // as words of nc frame
	bytes   int  // of one field, as annotate.Style has it
	records int  // of a DATA frame, as annotate.Explain has it
}

// shown is a frame or invalid bytes, with its direction, connection and timing.
type shown struct {
	session.Piece
	direction  string // toBroker, toClient, or empty
	connection uint32 // 0 = the only one
	at         time.Time
	after      time.Duration // since its request; 0 = unknown
}

// frameFacts is a frame as -o json prints it.
type frameFacts struct {
	Pos        int64        `json:"pos"`
	Size       int64        `json:"size"`
	Connection uint32       `json:"connection,omitempty"`
	Direction  string       `json:"direction,omitempty"`
	Time       string       `json:"time,omitempty"`
	Micros     float64      `json:"us,omitempty"` // since the request
	Class      string       `json:"class,omitempty"`
	Opcode     string       `json:"opcode,omitempty"`
	Status     string       `json:"status,omitempty"`
	Text       string       `json:"text"`
	Frame      bool         `json:"frame"`
	Wrong      int          `json:"wrong"` // fields that do not follow the format
	Fields     []fieldFacts `json:"fields,omitempty"`
	Words      string       `json:"words,omitempty"`
	Hex        string       `json:"hex,omitempty"` // the first bytes of invalid data
}

// fieldFacts is one field of a frame.
type fieldFacts struct {
	Pos    int     `json:"pos"`
	Name   string  `json:"name"`
	Value  string  `json:"value"`
	Number *uint64 `json:"number,omitempty"`
	Hex    string  `json:"hex"`
	Wrong  bool    `json:"wrong,omitempty"`
}

// printer prints frames. Several goroutines may use one.
type printer struct {
	form    cli.OutputForm
	display displayOptions

	mu    sync.Mutex
	w     io.Writer // guarded by mu, as the others
	rows  *cli.RowPrinter
	err   error // the first; nothing is printed after it
	wrong int64 // frames with something wrong
}

func newPrinter(c *cli.Call, l displayOptions) *printer {
	p := &printer{form: c.Output, display: l, w: c.Stdout}
	if c.Output == cli.OutputCSV {
		p.rows = c.Rows("connection", "direction", "pos", "size", "class", "opcode", "status", "wrong", "text")
	}
	return p
}

// print shows a frame, or invalid bytes, in the selected output form, with any secrets masked. It counts the frames
// that have malformed fields, which decide the exit code of nc decode. After an error it prints nothing more, and keeps
// returning that error.
func (p *printer) print(s shown) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return p.err
	}
	wrong := 0
	if s.Frame {
		s.Bytes = session.Masked(s.Bytes)
		for part := range annotate.Explain(s.Bytes, p.display.records) {
			if part.Wrong {
				wrong++
			}
		}
		if wrong > 0 {
			p.wrong++
		}
	}
	switch {
	case p.form == cli.OutputJSON:
		p.err = p.json(s, wrong)
	case p.rows != nil:
		f := factsOf(s, wrong)
		p.rows.Add(f.Connection, f.Direction, f.Pos, f.Size, f.Class, f.Opcode, f.Status, f.Wrong, f.Text)
		p.err = p.rows.Flush()
	default:
		p.err = p.text(s)
	}
	return p.err
}

// factsOf describes a frame or invalid bytes for JSON and CSV. wrong is the number of its fields that do not follow the
// format.
func factsOf(s shown, wrong int) frameFacts {
	f := frameFacts{Pos: s.Pos, Size: s.Size, Connection: s.connection, Frame: s.Frame, Wrong: wrong, Text: headline(s), Micros: float64(s.after.Microseconds())}
	switch s.direction {
	case toBroker:
		f.Direction = "client"
	case toClient:
		f.Direction = "broker"
	}
	if !s.at.IsZero() {
		f.Time = s.at.UTC().Format(time.RFC3339Nano)
	}
	if !s.Frame {
		f.Hex = hex.EncodeToString(s.Bytes)
		return f
	}
	h := protocol.HeaderOf(s.Bytes)
	f.Class = h.Magic().String()
	switch h.Magic() {
	case protocol.MagicRequest:
		f.Opcode = h.Opcode().String()
	case protocol.MagicResponse:
		f.Opcode, f.Status = h.Opcode().String(), h.Status().Name()
	case protocol.MagicAck:
		f.Status = h.AckStatus().Name()
	case protocol.MagicGoAway:
		f.Status = h.GoAwayStatus().Name()
	}
	return f
}

// json prints a frame as a line of JSON: with its fields, unless the options ask for only its head or its words.
func (p *printer) json(s shown, wrong int) error {
	f := factsOf(s, wrong)
	if s.Frame && p.display.words {
		f.Words = strings.Join(annotate.Source(s.Bytes), " ")
	}
	if s.Frame && !p.display.heads && !p.display.words {
		for part := range annotate.Explain(s.Bytes, p.display.records) {
			field := fieldFacts{Pos: part.Pos, Name: part.Name, Value: part.Value, Hex: hex.EncodeToString(part.Bytes), Wrong: part.Wrong}
			if part.Number {
				field.Number = &part.Num
			}
			f.Fields = append(f.Fields, field)
		}
	}
	line, err := cli.MarshalLine(f)
	if err == nil {
		_, err = p.w.Write(line)
	}
	return err
}

// text prints a frame's headline and one line per field. The headline is a # comment, so that nc decode can read the
// output again as a hex dump. --heads prints only the headline, and --words only the frame in the syntax of nc frame.
func (p *printer) text(s shown) error {
	var b bytes.Buffer
	way := ""
	if s.connection != 0 {
		way = fmt.Sprintf("%d ", s.connection)
	}
	if s.direction != "" {
		way += s.direction + " "
	}
	if p.display.words && s.Frame {
		b.WriteString(strings.Join(annotate.Source(s.Bytes), " ") + "\n")
		_, err := p.w.Write(b.Bytes())
		return err
	}
	took := ""
	if s.after > 0 {
		took = "  " + millis(s.after)
	}
	if !p.display.heads || p.display.words {
		b.WriteString("# ")
	}
	fmt.Fprintf(&b, "%s%s%s\n", way, cli.Printable(headline(s)), took)
	if s.Frame && !p.display.heads {
		style := annotate.Style{Base: s.Pos, Bytes: p.display.bytes}
		if err := annotate.Describe(&b, annotate.Explain(s.Bytes, p.display.records), style); err != nil {
			return err
		}
	}
	_, err := p.w.Write(b.Bytes())
	return err
}

// millis formats a duration in milliseconds.
func millis(d time.Duration) string {
	return fmt.Sprintf("%.3f ms", float64(d)/float64(time.Millisecond))
}

// headline summarizes a frame or invalid bytes in one line.
func headline(s shown) string {
	switch {
	case s.Frame:
		return annotate.Headline(s.Bytes)
	case s.Zeros:
		return fmt.Sprintf("%d zeros", s.Size)
	}
	return fmt.Sprintf("!! %d bytes skipped: %s", s.Size, s.Why)
}

// note prints an event, such as a fault or an opened or closed connection, as a comment or a JSON object. CSV has no
// place for it, and leaves it out.
func (p *printer) note(format string, args ...any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return p.err
	}
	text := fmt.Sprintf(format, args...)
	switch {
	case p.form == cli.OutputJSON:
		var line []byte
		if line, p.err = cli.MarshalLine(map[string]string{"note": text}); p.err == nil {
			_, p.err = p.w.Write(line)
		}
	case p.rows != nil:
	default:
		_, p.err = fmt.Fprintf(p.w, "# %s\n", cli.Printable(text))
	}
	return p.err
}
