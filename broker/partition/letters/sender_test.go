package letters

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var errInterrupted = errors.New("interrupted")

// route is a queue with dying messages, and its dead-letter topic of one partition. Each of its faults happens once.
type route struct {
	SenderHost
	dying    []queue.Dying
	mayExist atomic.Bool
	letters  []uint64 // the offsets of their messages

	lateLetter bool // a former leader's letter arrives before the append
	lostReply  bool
	lostMark   bool
}

func once(fault *bool) bool {
	happens := *fault
	*fault = false
	return happens
}

func (r *route) Generations() []uint32 { return []uint32{1} }

func (r *route) Dying(uint32, int) (Batch, error) {
	return Batch{Dying: slices.Clone(r.dying), Target: "dead", LettersMayExist: &r.mayExist}, nil
}

func (r *route) MarkDead(_ context.Context, _ uint32, done []queue.Dying) error {
	if once(&r.lostMark) {
		return errInterrupted
	}
	r.dying = slices.DeleteFunc(r.dying, func(d queue.Dying) bool { return slices.Contains(offsetsOf(done), d.Offset) })
	return nil
}

func (r *route) Target(context.Context, string) (Topic, error)   { return r, nil }
func (r *route) NoteRefused(_ uint32, err error, _ string) error { return err }
func (r *route) ID() uint64                                      { return 2 }
func (r *route) Partitions() int                                 { return 1 }
func (r *route) End(context.Context, uint32) (uint64, error)     { return uint64(len(r.letters)), nil }

func (r *route) Find(_ context.Context, _ uint32, q *LetterQuery) (found []uint64, _ error) {
	for _, offset := range r.letters[q.From:] {
		if slices.Contains(q.Offsets, offset) {
			found = append(found, offset)
		}
	}
	return found, nil
}

func (r *route) Append(ctx context.Context, n uint32, q *LetterQuery, _ []byte) (bool, error) {
	if once(&r.lateLetter) {
		r.letters = append(r.letters, q.Offsets[0])
	}
	if found, err := r.Find(ctx, n, q); len(found) > 0 {
		return false, err
	}
	r.letters = append(r.letters, q.Offsets...)
	if once(&r.lostReply) {
		return false, errInterrupted
	}
	return true, nil
}

// logOfThree returns an open log with three messages.
func logOfThree(t *testing.T) *partlog.Log {
	now := func() int64 { return 1 }
	store, err := storage.OpenStore(vfs.NewMem(), storage.StoreOptions{Now: now})
	require.NoError(t, err)
	log, _, err := store.OpenLog("p", storage.LogOptions{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(log.Close(), store.Close())) })
	var batch protocol.Batch
	for range 3 {
		require.NoError(t, batch.Add(nil, []byte("v"), nil))
	}
	_, err = log.Append([]storage.Entry{{Run: protocol.Run{Bytes: batch.Seal(), Frames: 1, Records: 3}}}, true)
	require.NoError(t, err)
	l := &partlog.Log{Scope: env.Scope{Node: &env.Node{Config: env.Config{Now: now, Clock: env.NewWallClock(now, nil), Log: slog.New(slog.DiscardHandler)}}}}
	l.Open(log, appender.Standalone(log), &catalog.Settings{})
	return l
}

func moveAll(ctx context.Context, s *Sender) (err error) {
	clear(s.failed)
	for more := true; more && err == nil; {
		more, err = s.moveRound(ctx)
	}
	return err
}

func TestEachMessageGetsOneLetterWhateverInterruptsItsSender(t *testing.T) {
	for name, r := range map[string]*route{
		"nothing":                     {},
		"a letter of a former leader": {lateLetter: true},
		"a lost reply":                {lostReply: true},
		"a failure to mark them dead": {lostMark: true},
	} {
		t.Run(name, func(t *testing.T) {
			r.dying = []queue.Dying{{Offset: 0}, {Offset: 1}, {Offset: 2}}
			s := NewSender(logOfThree(t), r)
			if r.lostReply || r.lostMark {
				require.ErrorIs(t, moveAll(t.Context(), s), errInterrupted)
			}
			require.NoError(t, moveAll(t.Context(), s))
			require.Equal(t, []uint64{0, 1, 2}, r.letters)
			require.Empty(t, r.dying)
			require.False(t, r.mayExist.Load(), "the next messages need no search")
		})
	}
}
