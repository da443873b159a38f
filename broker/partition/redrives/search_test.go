package redrives

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// searchedLog is a log of jobs that all have one key.
type searchedLog struct {
	t       *testing.T
	log     *storage.Log
	aborted func(offset uint64) bool
}

func newSearchedLog(t *testing.T, values ...string) searchedLog {
	store, err := storage.OpenStore(vfs.NewMem(), storage.StoreOptions{Now: func() int64 { return 1000 }})
	require.NoError(t, err)
	log, _, err := store.OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, log.Close())
		require.NoError(t, store.Close())
	})
	l := searchedLog{t, log, func(uint64) bool { return false }}
	for _, value := range values {
		l.add(value, nil)
	}
	return l
}

func (l searchedLog) add(value string, headers protocol.Headers) (offset uint64) {
	var batch protocol.Batch
	require.NoError(l.t, batch.Add([]byte("key"), []byte(value), headers))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(l.t, err)
	offset = l.log.Written().Offset
	_, err = l.log.Append([]storage.Entry{{Run: run}}, false)
	require.NoError(l.t, err)
	require.NoError(l.t, l.log.Sync(l.t.Context()))
	return offset
}

func (l searchedLog) redrive(value string) (offset uint64) {
	headers, err := protocol.Headers(nil).Append(jobwire.HeaderRedriven, []byte("1"))
	require.NoError(l.t, err)
	return l.add(value, headers)
}

// replacement runs a search in a queue that begins at first.
func (l searchedLog) replacement(first, offset uint64) uint64 {
	s := NewSearch(txn.Target{}, first, []uint64{offset}, l.aborted)
	for !s.Done() {
		require.NoError(l.t, s.Step(l.log, 1<<20))
	}
	require.Len(l.t, s.decided, 1)
	return s.decided[0].newest.offset
}

func TestJobThatWasRedrivenInAnotherTopicIsNotReplacedByAnOlderOne(t *testing.T) {
	l := newSearchedLog(t, "v0", "v1", "v2")
	require.Zero(t, l.replacement(0, l.redrive("forwarded")))
	require.EqualValues(t, 2, l.replacement(0, l.redrive("v0")))
	require.Zero(t, l.replacement(1, l.redrive("forwarded too")), "also after older messages were removed")
}

func TestAbortedJobReplacesNoRedrivenOne(t *testing.T) {
	l := newSearchedLog(t, "v0", "aborted")
	l.aborted = func(offset uint64) bool { return offset == 1 }
	require.Zero(t, l.replacement(0, l.redrive("v0")))
}

func TestSearchReplacesNoJobThatWasNotRedriven(t *testing.T) {
	require.Zero(t, newSearchedLog(t, "v0", "v1", "v2").replacement(1, 2))
}

func TestSearchStepStaysShortWhenMessagesGetLarger(t *testing.T) {
	const stepBytes, large = 10_000, 200
	l := newSearchedLog(t, "original")
	for range large {
		l.add(strings.Repeat("x", stepBytes), nil)
	}
	for i := range 500 {
		l.add(strconv.Itoa(i), nil)
	}
	offset := l.redrive("original")
	s := NewSearch(txn.Target{}, 0, []uint64{offset}, l.aborted)
	for unread := uint64(large); !s.Done(); unread = min(s.end, large) {
		require.NoError(t, s.Step(l.log, stepBytes))
		require.LessOrEqual(t, unread-min(s.end, large), uint64(firstSearchWindow), "large messages in one step")
	}
	require.Equal(t, offset-1, s.decided[0].newest.offset)
}

func TestOriginalMayPrecedeTheQueue(t *testing.T) {
	l := newSearchedLog(t, "v0", "v1", "v2")
	offset := l.redrive("v0")
	require.EqualValues(t, 2, l.replacement(2, offset))
	require.Zero(t, l.replacement(3, offset), "the queue has had no newer job")
}
