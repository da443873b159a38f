package partition

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestNoRequestForgetsManyIDsInOneStep(t *testing.T) {
	const expired = 2*ids.ExpiryStep + 1
	lastExpired := strconv.Itoa(expired - 1)
	for name, request := range map[string]func(t *testing.T, p *Core){
		"publish": func(t *testing.T, p *Core) {
			receipt := p.AppendOnce([]storage.Entry{batchWithIDs(t, protocol.Prelude{}, lastExpired)}, false, nil)[0]
			require.NoError(t, receipt.Err, "expired IDs do not count against max_ids")
			require.Empty(t, receipt.Parts, "it is no duplicate")
		},
		"checkpoint": func(t *testing.T, p *Core) { require.NoError(t, p.checkpoints.Save(true)) },
		"status": func(t *testing.T, p *Core) {
			st := idleState(p)
			st.queues[1] = st.newQueue(&protocol.SubscriptionRecord{Generation: 1})
			q, err := jobHost{p}.OpenQueueAsItIs("").Lock()
			require.NoError(t, err)
			_, found := q.PositionOf(lastExpired)
			delete(st.queues, 1)
			q.Unlock()
			require.False(t, found)
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPartitionWith(t, vfs.NewMem(), 0, protocol.TopicSettings{{ID: protocol.SettingMaxIDs, Value: 2}})
			table := &idleState(p).ids.Table
			for id := range expired {
				table.Put(idstate.FingerprintOf([]byte(strconv.Itoa(id)), nil, nil), 0, -int64(24*time.Hour))
			}
			table.Put(idstate.FingerprintOf([]byte("recent"), nil, nil), 0, p.rt.Clock.Steady())
			require.NoError(t, p.AppendOnce([]storage.Entry{batchOf(t, protocol.Prelude{})}, false, nil)[0].Err)

			before, largestStep := table.Len(), 0
			endStep := func() int64 { // lockState reads the wall clock
				largestStep, before = max(largestStep, before-table.Len()), table.Len()
				return p.rt.Now()
			}
			p.rt.Clock = env.NewWallClock(endStep, p.rt.Now)
			request(t, p)
			endStep()
			require.Equal(t, ids.ExpiryStep, largestStep)
			require.LessOrEqual(t, table.Len(), 2)
		})
	}
}
