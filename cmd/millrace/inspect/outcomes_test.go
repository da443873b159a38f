package inspect

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestUncommittedMessagesAreMarked(t *testing.T) {
	producer := txn.Producer{ID: txnstate.NewProducerID(1)}
	var file []byte
	at := protocol.Stamp{Timestamp: 1, Term: 1}
	for _, step := range "mcmam_cpm" { // message, commit, abort, a lost record, a plain message
		at.Index++
		f := (&txn.End{Producer: producer, Commit: step == 'c'}).Frame()
		if step == 'm' || step == 'p' {
			var b protocol.Batch
			if step == 'm' {
				b.Prelude = protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: producer.ID}
			}
			require.NoError(t, b.Add(nil, []byte("v"), nil))
			f = b.Seal()
		}
		if step != '_' {
			at.Apply(f)
			file = append(file, f...)
			_, at.Offset = f.Span()
		}
	}
	o := outcomes{file: bytes.NewReader(file), size: int64(len(file))}
	var kinds []string
	for k := newWalk(o.file, o.size); k.Pos < o.size; {
		s, _, err := k.next()
		require.NoError(t, err)
		if s.frame.Opcode() == protocol.ControlNone {
			kind, err := o.kindOf(s, "messages")
			require.NoError(t, err)
			kinds = append(kinds, kind)
		}
	}
	require.Equal(t, []string{"messages", "aborted", "undecided", "messages", "undecided"}, kinds)
}
