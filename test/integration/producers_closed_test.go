package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/test/testenv"
)

// producerOf returns a new producer that has stored one message.
func (s *chunkSite) producerOf(c *client.Client, options ...client.ProducerOption) *client.Producer {
	s.Helper()
	p, err := c.NewProducer(options...)
	require.NoError(s, err)
	_, err = p.Send(s.Context(), client.Message{Topic: "t"})
	require.NoError(s, err)
	return p
}

// closeProducers publishes with so many new producers, and closes them.
func (s *chunkSite) closeProducers(c *client.Client, count int) {
	s.Helper()
	for range count {
		require.NoError(s, s.producerOf(c).Close(s.Context()))
	}
	testenv.Sleep(time.Second)
}

func TestClosedProducersStayForgottenAfterAFailover(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		s.send(client.Message{})
		follower := s.Others(s.leader())[0]
		s.closeProducers(follower.Client(), 3*closedTogether+1)
		require.Equal(s, 2, s.part().Producers().Len(), "the open one, and one that waits for others to close")
		s.Transfer("t", 0, follower)
		require.Equal(s, 2, s.part().Producers().Len())
	})
}

func TestClosingAClientClosesItsProducers(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		for range closedTogether {
			c := s.Client()
			s.producerOf(c)
			require.NoError(s, c.Close())
		}
		testenv.Sleep(time.Second)
		require.Zero(s, s.part().Producers().Len())
	})
}

// Its first attempt may still be on its way, and would be stored again.
func TestAProducerThatLostAnAnswerIsNotForgotten(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		p := s.producerOf(s.cl)
		s.latency.Store(int64(10 * time.Millisecond))
		require.NoError(s, p.Async(client.Message{Topic: "t"}, nil))
		testenv.Sleep(time.Millisecond)
		s.Nodes[0].Disconnect()
		s.latency.Store(0)
		require.NoError(s, p.Close(s.Context()))
		s.closeProducers(s.cl, closedTogether-1)
		require.Equal(s, closedTogether, s.part().Producers().Len())
		s.closeProducers(s.cl, 1)
		require.Equal(s, 1, s.part().Producers().Len())
	})
}

func TestAClosedProducerKeepsFencingItsEarlierEpochs(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		publish := func(epoch uint16) error {
			batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7, ProducerEpoch: epoch}}
			require.NoError(s, batch.Add(nil, nil, nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(s, err)
			return s.part().AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err
		}
		require.NoError(s, publish(1))
		require.NoError(s, s.part().Producers().Close(7))
		s.closeProducers(s.cl, closedTogether)
		require.ErrorIs(s, publish(0), protocol.Fenced)
	})
}
