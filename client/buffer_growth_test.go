package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTheDefaultBufferGrowsOnlyWhileLZ4IsAcknowledgedQuickly(t *testing.T) {
	const perMiB = 2 // messages
	for name, c := range map[string]struct {
		plain            bool
		options          []client.ProducerOption
		between, after   time.Duration // pauses between the messages, and after the last
		sentMiB, wantMiB int
	}{
		"fast":             {sentMiB: 10, wantMiB: 10},
		"the maximum":      {sentMiB: 33, wantMiB: 32},
		"a short pause":    {after: 1500 * time.Millisecond, sentMiB: 10, wantMiB: 10},
		"idle":             {after: 2500 * time.Millisecond, sentMiB: 10, wantMiB: 8},
		"not compressed":   {plain: true, sentMiB: 10, wantMiB: 8},
		"an explicit size": {options: []client.ProducerOption{client.MaxBuffered(1000, 8<<20)}, sentMiB: 10, wantMiB: 8},
		"slow": {
			options: []client.ProducerOption{client.DeliveryTimeout(2 * time.Minute)},
			between: 100 * time.Millisecond, sentMiB: 10, wantMiB: 8,
		},
		"slow for a short timeout": {
			options: []client.ProducerOption{client.DeliveryTimeout(3 * time.Second)},
			between: 10 * time.Millisecond, sentMiB: 10, wantMiB: 8,
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				j := newJSONTopic(t, b.Client())
				if !c.plain {
					j.ensure(client.TopicCompression(protocol.CompressionLZ4))
				}
				p, err := j.c.NewProducer(append(c.options, client.FailWhenFull())...)
				require.NoError(t, err)
				m := client.Message{Topic: "t", Value: make([]byte, 1<<20/perMiB)}
				for range c.sentMiB * perMiB {
					_, err = p.Send(t.Context(), m)
					require.NoError(t, err)
					testenv.Sleep(c.between)
				}
				testenv.Sleep(c.after)

				b.Fail("PRODUCE", 1<<30, protocol.Throttled)
				for err == nil {
					err = p.Async(m, nil)
				}
				require.ErrorIs(t, err, client.ErrBufferFull)
				records, _ := p.Buffered()
				require.Equal(t, c.wantMiB*perMiB, records)
				b.Stop()
				require.Error(t, p.Close(t.Context()))
			})
		})
	}
}
