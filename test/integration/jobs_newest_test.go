package integration

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestALatePageReadsOneMessageAndMovesOn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		for range 600 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0)}, nil))
		}
		require.NoError(t, p.Close(t.Context()))

		tail := &jobs.Tail{Before: 600}
		late := jobs.NewestPage{Client: c, Topic: "t", Limit: 1000, MaxBytes: 1 << 20, Patience: -1}
		page, err := late.Take(t.Context(), []*jobs.Tail{tail})
		require.NoError(t, err)
		require.Len(t, page, 1)
		require.EqualValues(t, 599, tail.Next())
	})
}
