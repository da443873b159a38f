package storage

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestClockThatIsUnconfirmedRemovesNothingAndStampsNoNoop(t *testing.T) {
	var now atomic.Int64
	var unconfirmed atomic.Bool
	now.Store(int64(time.Hour))
	s, err := OpenStore(vfs.NewMem(), StoreOptions{Now: now.Load, Unconfirmed: unconfirmed.Load})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	l, _, err := s.OpenLog("p", LogOptions{})
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	noop := func() time.Duration {
		frame := protocol.AppendControl(nil, protocol.ControlNoop, nil, nil)
		_, err := l.AppendMixed([]Entry{{Run: protocol.Run{Bytes: frame}}}, false)
		require.NoError(t, err)
		return time.Duration(l.writtenMark().ts)
	}
	retain := func() int {
		removed, err := l.Retain(time.Hour, 0, math.MaxUint64)
		require.NoError(t, err)
		return removed
	}
	require.Equal(t, time.Hour, noop())

	unconfirmed.Store(true)
	now.Store(int64(10 * time.Hour))
	require.Equal(t, time.Hour, noop())
	require.NoError(t, l.Seal())
	require.Zero(t, retain())

	unconfirmed.Store(false)
	require.Equal(t, 10*time.Hour, noop())
	require.Equal(t, 1, retain())
}
