package server_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

const spreadPartitions = 12

// spread publishes to all partitions of a topic with one socket write.
type spread struct {
	*peer
	handles  []uint32
	sequence uint64
}

// newSpread publishes until a broker that has a journal uses it.
func newSpread(t *testing.T, b *brokertest.Broker) *spread {
	s := &spread{peer: connect(t, b)}
	s.create("t", floor(protocol.LevelWritten), protocol.Setting{ID: protocol.SettingPartitions, Value: spreadPartitions})
	for n := range uint32(spreadPartitions) {
		s.handles = append(s.handles, s.open("t", n).Handle)
	}
	for range 8 {
		s.round(protocol.OK)
	}
	return s
}

func (s *spread) round(want protocol.Code) {
	s.t.Helper()
	var all []byte
	for _, handle := range s.handles {
		s.sequence++
		all = append(all, run(protocol.LevelWritten, handle, s.sequence, batch("a"))...)
	}
	s.write(all)
	for range s.handles {
		h, _ := s.frame()
		require.Equal(s.t, want, h.AckStatus())
	}
	synctest.Wait()
}

// No time passes here, so only the appends themselves write.
func TestProduceRunsOfOneReadAreAckedAfterOneWrite(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var writes atomic.Int64
		var failing atomic.Bool
		s := newSpread(t, faulty(t, func(op vfs.Op) error {
			if op.Kind == vfs.OpWritev && (strings.HasSuffix(op.Name, ".wal") || strings.HasPrefix(op.Name, "JOURNAL")) {
				writes.Add(1)
				if failing.Load() {
					return syscall.EIO
				}
			}
			return nil
		}))
		writes.Store(0)
		s.round(protocol.OK)
		require.EqualValues(t, 1, writes.Load())
		failing.Store(true)
		s.round(protocol.StorageFailed)
	})
}

func TestDiskFullWithoutAJournalRefusesRunsToManyPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.JournalBytes = -1 }})
		s := newSpread(t, b)
		b.DiskFull(true)
		s.round(protocol.NoSpace)
		b.DiskFull(false)
		s.round(protocol.OK)
	})
}
