package broker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// TestControlRecordsThatMakeNoSenseStopNoBroker puts records of every kind into a log whose checks hold and whose
// bodies are none of that kind, as a defect or a newer version might write them; clients cannot. The broker starts
// each time. A partition that could not say any more what was settled is refused with the record's name, and
// nothing else is.
func TestControlRecordsThatMakeNoSenseStopNoBroker(t *testing.T) {
	ctx := context.Background()
	bodies := map[string][]byte{"nothing": nil, "3 bytes": []byte("abc"), "ones": bytes.Repeat([]byte{0xFF}, 300), "zeros": make([]byte, 300)}
	refused := 0
	for _, op := range protocol.Controls[1:] {
		for name, body := range bodies {
			t.Run(fmt.Sprint(op.Name, " of ", name), func(t *testing.T) {
				disk := vfs.NewMem()
				b := open(t, options(disk))
				for _, topic := range []string{"t", "other"} {
					p := obtain(t, b, topic)
					publish(t, p, "a", "b", "c")
					require.NoError(t, p.Groups().Commit(ctx, "g", 2))
				}
				p := obtain(t, b, "t")
				poison := protocol.AppendControl(nil, op.Opcode, nil, body)
				_, err := p.Log().AppendMixed([]storage.Entry{{Run: protocol.Run{Bytes: poison, Frames: 1}}}, true)
				require.NoError(t, err)
				require.NoError(t, p.Log().Sync(ctx))
				disk = disk.CrashClean()
				for range 3 {
					b := open(t, options(disk))
					served := []string{"other"}
					tp, err := b.Topic("t")
					require.NoError(t, err)
					if _, err = tp.Partition(0); err == nil {
						served = append(served, "t")
					} else {
						require.True(t, errors.Is(err, code.ErrUnavailable), "%v", err)
						require.ErrorContains(t, err, op.Name+" record")
						refused++
					}
					for _, topic := range served {
						p := obtain(t, b, topic)
						offset, ok := p.Groups().Committed("g")
						require.True(t, ok)
						require.Equal(t, uint64(2), offset)
						require.Equal(t, []string{"a", "b", "c"}, contents(t, p)[:3])
						publish(t, p, "new")
					}
					require.NoError(t, b.Close())
				}
			})
		}
	}
	require.Positive(t, refused)
}
