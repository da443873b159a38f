package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sealed changes bytes of a frame and makes its check hold again, as a client can.
func sealed(f protocol.Frame, change func(protocol.Frame)) []byte {
	change(f)
	f.Seal()
	return f
}

// Each field that is the broker's, set by a client by itself: what the broker writes takes its place, or it is refused.
//
// Reported elsewhere (CVE-2026-33223): a client sets fields that belong to the broker.
func TestProduceOverwritesOrRefusesBrokerAssignedFields(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelWritten))
		h := p.open("t", 0).Handle
		plain := protocol.Frame(batch("v"))
		year := uint64(time.Now().Add(365 * 24 * time.Hour).UnixNano())
		stamps := map[string]protocol.Stamp{
			"timestamp": {Timestamp: year}, "offset": {Offset: 1 << 40}, "index": {Index: 1 << 40}, "term": {Term: 9},
			"flags": {Flags: 0xFFFFFFFF}, "settled lag": {SettledLag: 0xFFFFFFFF},
		}
		var sent uint64
		for name, s := range stamps {
			p.write(run(protocol.LevelTopic, h, sent+1, sealed(batch("v"), func(f protocol.Frame) { s.Apply(f) })))
			require.Equal(t, uint64(sent), p.verdict(h).Offset, name)
			sent++
		}
		p.subscribe(h, 1, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 20})
		var index uint64
		for got := uint64(0); got < sent; {
			for _, f := range p.deliver().frames {
				frame := protocol.Frame(f)
				require.Equal(t, got, frame.Header().Offset())
				require.Less(t, frame.Header().Timestamp(), year)
				require.Greater(t, frame.Index(), index)
				require.Less(t, frame.Index(), uint64(1<<20))
				require.LessOrEqual(t, frame.Settled(), frame.Index())
				require.Zero(t, frame.StampFlags()&^protocol.StampSegmentStart)
				require.NotEqual(t, uint32(9), frame.Term())
				require.Equal(t, plain.Body(), frame.Body())
				index = frame.Index()
				got++
			}
		}
		refused := map[string][]byte{
			"ticket": attributed(protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1}, "v"),
		}
		for _, op := range protocol.Controls[1:] {
			refused["control record "+op.Name] = protocol.AppendControl(nil, op.Opcode, nil, nil)
		}
		require.Greater(t, len(refused), 5)
		for name, frame := range refused {
			p := connect(t, b)
			h := p.open("t", 0).Handle
			p.write(run(protocol.LevelTopic, h, 1, frame))
			_, e := p.ack(h)
			require.ErrorIs(t, e, protocol.Denied, name)
			require.Equal(t, sent, partition(t, b, "t", 0).PartLog().Visible().Offset, name)
		}
	})
}
