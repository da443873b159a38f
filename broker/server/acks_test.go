//go:build !skiplong

package server

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// withWaitingHandles runs test on a connection with a handle for each target. Every handle has one answer that waits
// for its target, and index 1 of every partition is durable. received returns the number of ACKs in the next write.
func withWaitingHandles(t *testing.T, targets []uint64, test func(handles []*handle, received func() int)) {
	synctest.Test(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: uint64(len(targets))}})
		require.NoError(t, err)
		s := New(b, Options{})
		defer s.Close()
		ours, theirs := net.Pipe()
		c := newConn(s, ours, 1)
		defer c.abort(nil)
		var handles []*handle
		for i, p := range topic.Partitions() {
			var batch protocol.Batch
			require.NoError(t, batch.Add(nil, []byte("m"), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.MaxMessageBytes)
			require.NoError(t, err)
			_, err = p.Append([]storage.Entry{{Run: run}}, true)
			require.NoError(t, err)
			d := &handle{conn: c, id: uint32(i + 1), part: p}
			d.waiter.Wake = func() {} // the test calls wake
			d.acks.add(&c.out, d, ack{awaits: targets[i], records: 1, level: protocol.LevelDurable})
			c.out.addWaiting(d)
			handles = append(handles, d)
		}
		synctest.Wait()
		test(handles, func() int {
			n, err := theirs.Read(make([]byte, 4096))
			require.NoError(t, err)
			return n / protocol.HeaderSize
		})
	})
}

func TestAcksOfOneFlushLeaveInOneWrite(t *testing.T) {
	withWaitingHandles(t, []uint64{1, 1, 1, 1, 1}, func(handles []*handle, received func() int) {
		for _, i := range []int{2, 0, 4, 1, 3} {
			handles[i].wake()
			synctest.Wait()
		}
		require.Equal(t, 5, received())
	})
}

func TestAcksDoNotWaitForAPartitionThatIsNotDurable(t *testing.T) {
	for _, targets := range [][]uint64{{2, 1}, {1, 2}} {
		withWaitingHandles(t, targets, func(handles []*handle, received func() int) {
			handles[targets[0]-1].wake() // the one whose target is 1
			require.Equal(t, 1, received())
		})
	}
}
