package partition

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestCancellingOneJobOfADelayedBatchIsDurableOnReturn(t *testing.T) {
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Hour)}}
	for _, id := range []string{"cancelled", "kept"} {
		headers, err := protocol.Headers(nil).Append(protocol.IDHeader, []byte(id))
		require.NoError(t, err)
		require.NoError(t, batch.Add(nil, []byte("v"), headers))
	}
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		p := openUnflushed(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ticket, _, err := p.Schedule(run, false)
		require.NoError(t, err)
		cancelled, err := p.delays.CancelOne(ctx, ticket, jobwire.HashID([]byte("cancelled")))
		require.NoError(t, err)
		require.True(t, cancelled)
		require.Equal(t, 1, idleState(p).delays.Len(), "the rest of the batch still waits")
		require.Equal(t, p.log.Written().Index, p.log.Durable().Index)
	})
}
