package native

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestASharedConnectionRefusesRunsWhileItsWriteIsBlocked(t *testing.T) {
	l := &sharedLink{flushing: true}
	l.gathers.Store(true)
	p := &Partition{handle: &handle{link: l}}
	runs := []*Outgoing{{Partition: p, Bytes: make([]byte, maxGathered+1)}, {Partition: p, Bytes: make([]byte, 100)}}
	Send(t.Context(), runs)
	require.Len(t, l.out, maxGathered+1)
	require.ErrorIs(t, runs[1].Run.Wait(t.Context()), protocol.Throttled)
}
