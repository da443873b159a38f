package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestOnlyJobsThatMayLeadOnFillThePageOfASurvey(t *testing.T) {
	const plain, dead = 100 * surveyPage, 3 * surveyPage
	p := openPartition(t)
	record := protocol.SettleRecord{Generation: 1, Items: []protocol.Settled{
		{Verb: protocol.SettledAcked, Records: plain},
		{Verb: protocol.SettledDead, Base: plain + 1, Records: dead - 1},
		{Verb: protocol.SettledDead, Base: plain, Records: 1},
	}}
	frame := protocol.AppendControl(nil, protocol.ControlSettle, nil, record.AppendTo(nil))
	end, err := p.log.Append([]storage.Entry{{Run: protocol.Run{Bytes: frame}}}, true)
	require.NoError(t, err)
	q := &queueState{part: p, generation: 1, worked: logindex.Unknown(plain+dead, end.Index)}
	s := flowSurvey{surveyKey: surveyKey{queue: q}, log: p.log}
	for first := uint64(plain); first < plain+dead; first += surveyPage {
		offsets, next, err := s.movedJobs(t.Context(), plain+dead)
		require.NoError(t, err)
		require.Len(t, offsets, surveyPage)
		require.Equal(t, first, offsets[0])
		require.Equal(t, first+surveyPage, next)
		s.next = next
	}
}
