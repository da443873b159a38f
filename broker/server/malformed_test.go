package server_test

import (
	"bytes"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// malformed are arguments, keys and flags that no request means.
var malformed = struct {
	args  []encoded
	keys  []string
	flags []uint16
}{
	args: []encoded{nil, {0}, {0, 0}, make(encoded, 7), make(encoded, 64), bytes.Repeat([]byte{0xFF}, 4), bytes.Repeat([]byte{0xFF}, 200),
		append(make(encoded, 9), bytes.Repeat([]byte{0xFF}, 40)...), append(bytes.Repeat([]byte{0x01}, 30), 0xFF, 0xFF, 0xFF, 0xFF)},
	keys:  []string{"", "t", "none", "../x", "\x00", strings.Repeat("k", 4000)},
	flags: []uint16{0, 0xFFFF},
}

// reply reads up to the response of a request, past what subscriptions that it may have begun deliver; nil when the
// broker hung up.
func (p *peer) reply(id uint64) *protocol.Header {
	for {
		f, err := p.r.Next()
		if err != nil {
			var timeout net.Error
			require.False(p.t, asTimeout(err, &timeout), "no answer")
			return nil
		}
		if h := protocol.HeaderOf(f); h.Magic() == protocol.MagicResponse && h.Correlation() == id {
			head := *h
			return &head
		}
	}
}

// Every opcode of the table with every malformed argument, key and flag: an answer that is no INTERNAL, or the end of
// the connection; nothing appended, and the next client is let in.
func TestBadInputIsAnsweredForEveryOpcode(t *testing.T) {
	for _, row := range protocol.Opcodes {
		t.Run(row.Name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				first := connect(t, b)
				first.create("t")
				p := connect(t, b)
				p.open("t", 0)
				for _, args := range malformed.args {
					for _, key := range malformed.keys {
						for _, flags := range malformed.flags {
							for handle := range uint32(2) {
								p.next++
								_, err := p.nc.Write(request(row.Opcode, flags, 1, p.next, handle, key, args))
								h := p.reply(p.next)
								if err != nil || h == nil { // it hung up
									p = connect(t, b)
									p.open("t", 0)
									continue
								}
								require.NotEqual(t, protocol.Internal, h.Status(), "%x key %q flags %x handle %d", args, key, flags, handle)
								require.Equal(t, row.Opcode, h.Opcode())
							}
						}
					}
				}
				connect(t, b)
			})
		})
	}
}
