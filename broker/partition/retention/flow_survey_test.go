//go:build !skiplong

package retention

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// oneQueue is a Host and its state, with only the index of one queue.
type oneQueue struct {
	Host
	Locked
	worked logindex.Index
}

func (o *oneQueue) Lock() Locked               { return o }
func (o *oneQueue) Unlock()                    {}
func (o *oneQueue) Queue(uint32) (Queue, bool) { return Queue{OutcomeIndex: &o.worked}, true }

func TestOnlyJobsThatMayLeadOnFillThePageOfASurvey(t *testing.T) {
	const plain, dead = 100 * surveyPage, 3 * surveyPage
	store, err := storage.OpenStore(vfs.NewMem(), storage.StoreOptions{Now: func() int64 { return 1000 }})
	require.NoError(t, err)
	log, _, err := store.OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(log.Close(), store.Close())) })
	record := protocol.SettleRecord{Generation: 1, Items: []protocol.Settled{
		{Verb: protocol.SettledAcked, Records: plain},
		{Verb: protocol.SettledDead, Base: plain + 1, Records: dead - 1},
		{Verb: protocol.SettledDead, Base: plain, Records: 1},
	}}
	frame := protocol.AppendControl(nil, protocol.ControlSettle, nil, record.AppendTo(nil))
	end, err := log.Append([]storage.Entry{{Run: protocol.Run{Bytes: frame}}}, true)
	require.NoError(t, err)
	state := &oneQueue{worked: logindex.Unknown(plain+dead, end.Index)}
	s := flowSurvey{surveyKey: surveyKey{generation: 1}, service: &Service{host: state}, log: log}
	for first := uint64(plain); first < plain+dead; first += surveyPage {
		offsets, next, err := s.movedJobs(t.Context(), plain+dead)
		require.NoError(t, err)
		require.Len(t, offsets, surveyPage)
		require.Equal(t, first, offsets[0])
		require.Equal(t, first+surveyPage, next)
		s.next = next
	}
}
