//go:build !skiplong

package producer

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// With routing, each leader's connection answers OPEN on its own goroutine.
func TestConcurrentOpenResponsesKeepTheOrderOfWaitingMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		p := &Producer{cfg: DefaultConfig()}
		p.cfg.KeyHash = new(func(key []byte) uint32 {
			if key[0] == 1 { // holds up the first response while it routes the waiting messages
				<-resume
			}
			return uint32(key[0])
		})
		p.alarm.Start()
		defer p.alarm.Stop()
		to := &topic{p: p}
		to.pipelines.Store(&[]*pipeline{{p: p, topic: to}, {p: p, topic: to, partition: 1}})
		send := func(partition byte, value string) error {
			return to.add(&Message{Key: []byte{partition}, Value: []byte(value)}, attributes{}, entry{}, 1)
		}

		require.NoError(t, send(1, "other"))
		require.NoError(t, send(0, "first"))
		opened := &protocol.OpenReply{Partitions: 2}
		go to.setMetadata(opened)
		synctest.Wait()
		to.setMetadata(opened)
		err := send(0, "second")
		close(resume)
		synctest.Wait()
		require.NoError(t, err)

		var got []string
		for records := to.pipeline(0).open.iterate(); records.Next(); {
			got = append(got, string(records.Record.Value))
		}
		require.Equal(t, []string{"first", "second"}, got)
	})
}
