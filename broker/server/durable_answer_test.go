package server_test

import (
	"errors"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The topic's durability is written, so only the request itself can cause the flush.
func TestChangeIsFlushedBeforeItIsAnswered(t *testing.T) {
	start := []protocol.OffsetsItem{{Position: protocol.Start}}
	call := func(op protocol.Opcode, flags uint16, key string, m message) func(*flushWorld) {
		return func(w *flushWorld) { w.must(w.call(op, flags, 0, key, m)) }
	}
	for name, change := range map[string]func(*flushWorld){
		"seek":                call(protocol.OpSeek, 0, "t", &protocol.Seek{Group: "other", Items: start}),
		"delete group":        call(protocol.OpGroupDelete, 0, "g", nil),
		"create subscription": call(protocol.OpSubscriptionCreate, 0, "t", &protocol.SubscriptionSpec{Name: "other"}),
		"purge":               call(protocol.OpSubscriptionPurge, 0, "t", &protocol.SubscriptionPurge{Name: "q"}),
		"purge delayed":       call(protocol.OpSubscriptionPurge, protocol.PurgeDelayed, "t", &protocol.SubscriptionPurge{Name: "empty"}),
		"purge message":       call(protocol.OpMessagePurge, 0, "t", &jobwire.Selection{Name: "q", Offsets: []uint64{0}}),
		"cancel message":      call(protocol.OpMessageCancel, 0, "t", &jobwire.Selection{Name: "q", Offsets: []uint64{0}}),
		"start producer": func(w *flushWorld) {
			w.must(w.call(protocol.OpProducerInit, 0, w.open("t", 0).Handle, "", &protocol.ProducerInit{ProducerID: 7}))
		},
		"cancel delayed": func(w *flushWorld) {
			var list protocol.ScheduleListReply
			require.NoError(w.t, list.Decode(w.must(w.call(protocol.OpScheduleList, 0, 0, "t", &protocol.ScheduleList{}))))
			w.must(w.call(protocol.OpScheduleCancel, 0, 0, "t", &protocol.ScheduleTicket{Index: list.Items[0].Index}))
		},
		"set schedule": func(w *flushWorld) {
			_, err := w.client.PutCron(w.t.Context(), client.Cron{Topic: "t", Name: "new", Expression: "@yearly"})
			require.NoError(w.t, err)
		},
		"repeat schedule": func(w *flushWorld) { // its answer could rest on a record that is not flushed
			w.produce(protocol.LevelWritten, client.Message{Topic: "t"})
			_, err := w.client.PutCron(w.t.Context(), client.Cron{Topic: "t", Name: "old", Expression: "@yearly"})
			require.NoError(w.t, err)
		},
		"repeat message ID": func(w *flushWorld) {
			w.produce(protocol.LevelWritten, client.Message{Topic: "t", ID: "id"})
			w.produce(protocol.LevelDurable, client.Message{Topic: "t", ID: "id"})
		},
		"transaction": func(w *flushWorld) {
			p, err := w.client.NewProducer()
			require.NoError(w.t, err)
			require.NoError(w.t, errors.Join(p.SendAtomic(w.t.Context(), client.Message{Topic: "t"}), p.Close(w.t.Context())))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				w := startFlushWorld(t)
				w.create("t", floor(protocol.LevelWritten))
				w.produce(protocol.LevelWritten, client.Message{Topic: "t"})
				w.must(w.call(protocol.OpSeek, 0, 0, "t", &protocol.Seek{Group: "g", Items: start}))
				w.must(w.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q", From: protocol.Start}))
				_, err := w.client.PutCron(t.Context(), client.Cron{Topic: "t", Name: "old", Expression: "@yearly"})
				require.NoError(t, err)
				w.must(w.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "empty", From: protocol.End}))
				w.produce(protocol.LevelWritten, client.Message{Topic: "t", Delay: time.Hour})

				w.slow.Store(true)
				change(w)
				w.slow.Store(false)
				require.NotZero(t, w.flushes.Load())
			})
		})
	}
}

// flushWorld is a broker that flushes a log only on request, and a connection to it.
type flushWorld struct {
	*peer
	client  *client.Client
	slow    atomic.Bool  // a flush takes virtual time, so that an answer that does not wait overtakes it
	flushes atomic.Int64 // the slow ones that have ended
}

func startFlushWorld(t *testing.T) *flushWorld {
	w := &flushWorld{}
	b := startBroker(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.JournalBytes, o.Upkeep, o.WriteBehindInterval = -1, -1, 24*time.Hour
		o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && path.Ext(op.Name) == ".wal" && w.slow.Load() {
				time.Sleep(100 * time.Millisecond)
				w.flushes.Add(1)
			}
			return nil
		})
	}})
	w.peer, w.client = connect(t, b), b.Client()
	return w
}

func (w *flushWorld) produce(level protocol.Level, m client.Message) {
	p, err := w.client.NewProducer(client.Durable(level))
	require.NoError(w.t, err)
	_, err = p.Send(w.t.Context(), m)
	require.NoError(w.t, errors.Join(err, p.Close(w.t.Context())))
}
