package annotate

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

const recordPrefix = 8 // keyLen, headersLen, valueLen

// dump is Describe of one frame under a heading.
func dump(t *testing.T, heading string, b []byte, records int, style Style) string {
	t.Helper()
	var text bytes.Buffer
	require.NoError(t, Describe(&text, Explain(b, records), style))
	return fmt.Sprintf("== %s\n%s\n", heading, text.String())
}

func TestDescribeWritesEachFieldWithPlaceBytesNameAndValue(t *testing.T) {
	vectors := wiretest.Vectors(t)
	every := vectors["data-every-flag"]
	headers := vectors["data-headers"]
	beyond := wiretest.Changed(headers, protocol.HeaderSize+protocol.PreludeSize+recordPrefix+1, 0xFF, true) // the first header's name
	long := protocol.Frame(wiretest.Frame(protocol.Prelude{Layout: protocol.LayoutOpaque}, "key", bytes.Repeat([]byte("0123456789abcdef"), 20), 1))
	many := wiretest.Sealed(t, 20, 3)
	held, later := vectors["data-delay"], protocol.Prelude{Opcode: protocol.ControlSchedule, Flags: protocol.FlagDeliverAt, DeliverAt: wiretest.At}
	text := dump(t, "a request with key and arguments", vectors["subscribe-one-shot"], 0, Style{}) +
		dump(t, "a refusal", vectors["open-refused"], 0, Style{}) +
		dump(t, "lists within lists", vectors["topic-describe-reply"], 0, Style{}) +
		dump(t, "a DATA frame with every field of the prelude, at position 0x1000", every, 0, Style{Base: 0x1000}) +
		dump(t, "a stamped frame", vectors["data-stamped"], 0, Style{}) +
		dump(t, "headers", headers, 0, Style{}) +
		dump(t, "an OFFSET record", vectors["control-offset"], 0, Style{}) +
		dump(t, "a DELIVER run with a lease table", vectors["deliver-leases"], 0, Style{}) +
		dump(t, "an ACK with a ticket", vectors["ack-ticket"], 0, Style{}) +
		dump(t, "a LEASE record", vectors["control-lease"], 0, Style{}) +
		dump(t, "a SETTLE record", vectors["control-settle"], 0, Style{}) +
		dump(t, "a SUBSCRIPTION record", vectors["control-subscription"], 0, Style{}) +
		dump(t, "a SCHEDULE record", vectors["control-schedule"], 0, Style{}) +
		dump(t, "a SCHEDULE record with a damaged frame", wiretest.Frame(later, "", wiretest.Changed(held, 60, 0xAA, false), 0), 0, Style{}) +
		dump(t, "a SCHEDULE record whose frame is cut", wiretest.Frame(later, "", held[:len(held)-1], 0), 0, Style{}) +
		dump(t, "a SCHEDULE record whose frame is cut in its header", wiretest.Frame(later, "", held[:20], 0), 0, Style{}) +
		dump(t, "a SCHEDULE record with a byte behind its frame", wiretest.Frame(later, "", append(bytes.Clone(held), 7), 0), 0, Style{}) +
		dump(t, "a SCHEDULE record of something else", wiretest.Frame(later, "", []byte("text"), 0), 0, Style{}) +
		dump(t, "a SCHEDULE record in a SCHEDULE record", wiretest.Frame(later, "", wiretest.Frame(later, "", held, 0), 0), 0, Style{}) +
		dump(t, "a SCHEDULE record that is cut", vectors["control-schedule"][:100], 0, Style{}) +
		dump(t, "an OWNER record", vectors["control-owner"], 0, Style{}) +
		dump(t, "what a member is told", vectors["group-push"], 0, Style{}) +
		dump(t, "a CANCEL record", vectors["control-cancel-moved"], 0, Style{}) +
		dump(t, "2 of 20 records are walked", many, 2, Style{}) +
		dump(t, "long fields are cut", long, 0, Style{Bytes: 16}) +
		dump(t, "the check does not hold", wiretest.Changed(headers, 60, 0xAA, false), 0, Style{}) +
		dump(t, "cut inside a field", every[:70], 0, Style{}) +
		dump(t, "cut inside the header", every[:20], 0, Style{}) +
		dump(t, "cut inside the tail", headers[:len(headers)-3], 0, Style{}) +
		dump(t, "no bytes", nil, 0, Style{}) +
		dump(t, "a header's name reaches behind the headers: what follows is still told", beyond, 0, Style{}) +
		dump(t, "more records than recordCount says", wiretest.Frame(protocol.Prelude{}, "", many.Body(), 3), 0, Style{}) +
		dump(t, "fewer records than recordCount says", wiretest.Frame(protocol.Prelude{}, "", many.Body()[:2*12], 3), 0, Style{}) +
		dump(t, "a payload too short for its message", slices.Concat(wiretest.Head(0x21, 0, 5, 0)[:1], []byte{0, byte(protocol.OpOpen)}, wiretest.Head(0x21, 0, 5, 0)[3:], make([]byte, 9)), 0, Style{}) +
		dump(t, "a payload too long for its message", slices.Concat(wiretest.Head(0x11, 0, 6, 0)[:1], []byte{0, byte(protocol.OpUnsubscribe)}, wiretest.Head(0x11, 0, 6, 0)[3:], make([]byte, 6)), 0, Style{}) +
		dump(t, "a payload without room for prelude and tail", append(wiretest.Head(0x01, 3, 5, 1), "keybytes"...), 0, Style{}) +
		dump(t, "zeros", make([]byte, 32), 0, Style{}) +
		dump(t, "an unknown class that ends the connection", wiretest.Head(0x7F, 0, 0, 0), 0, Style{}) +
		dump(t, "an unknown class that is skipped", vectors["skip-unknown"], 0, Style{}) +
		dump(t, "an unknown prelude flag", wiretest.Changed(headers, protocol.HeaderSize+1, 0x30, true), 0, Style{})
	wiretest.Golden(t, "testdata/describe.txt", text)
}

func TestDescribeNamesTheFieldThatIsCut(t *testing.T) {
	f := wiretest.Sealed(t, 1, 5)
	for n := range f {
		var text bytes.Buffer
		require.NoError(t, Describe(&text, Explain(f[:n], 0), Style{}))
		last := text.String()[strings.LastIndex(strings.TrimSpace(text.String()), "\n")+1:]
		require.Regexp(t, `!! truncated: field \S+ needs \d+ bytes, \d+ left\n$`, last, "cut to %d bytes", n)
	}
}

// errWriter fails after a number of writes.
type errWriter struct{ left int }

var errFull = errors.New("full")

func (w *errWriter) Write(b []byte) (int, error) {
	if w.left == 0 {
		return 0, errFull
	}
	w.left--
	return len(b), nil
}

func TestDescribeStopsWhenTheWriterFails(t *testing.T) {
	w := &errWriter{left: 3}
	require.ErrorIs(t, Describe(w, Explain(wiretest.Sealed(t, 3, 5), 0), Style{}), errFull)
	require.Zero(t, w.left)
}

func TestExplainStopsWhenTheConsumerHasEnough(t *testing.T) {
	for _, b := range [][]byte{wiretest.Sealed(t, 3, 5), make([]byte, 40), wiretest.Vector(t, "topic-describe-reply"), wiretest.Vector(t, "data-headers"), wiretest.Vector(t, "control-offset"),
		wiretest.Vector(t, "control-schedule"), wiretest.Vector(t, "deliver-leases")} {
		whole := 0
		for range Explain(b, 0) {
			whole++
		}
		for stop := 1; stop <= whole; stop++ {
			n := 0
			for range Explain(b, 0) {
				if n++; n == stop {
					break
				}
			}
			require.Equal(t, stop, n)
		}
	}
}

func TestExplainedTextsAreCutAtACharacter(t *testing.T) {
	for pad := range 4 {
		text := quote([]byte(strings.Repeat("x", textShown-pad) + "€€€"))
		require.NotContains(t, text, `\x`)
		require.Contains(t, text, "… ")
	}
	require.Equal(t, "3 bytes", quote([]byte{0xFF, 0xFE, 0xFD}))
	var wrong []string
	for p := range ExplainLegacyHello([]byte{9, 1, 2}) {
		if p.Wrong {
			wrong = append(wrong, p.Value)
		}
	}
	require.Equal(t, []string{"0x09 is not a legacy handshake"}, wrong)
}
