package coordinator

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A member can get a partition after a deletion has checked that there is none. EXISTS would say that nothing changed.
func TestADeletionThatMeetsANewOwnerHasAnUnknownOutcome(t *testing.T) {
	deletions := map[string]func(context.Context, *world, *broker.Topic) error{
		"group": func(ctx context.Context, w *world, _ *broker.Topic) error {
			_, err := w.Groups.Delete(ctx, "g")
			return err
		},
		"offsets": func(ctx context.Context, w *world, topic *broker.Topic) error {
			_, err := w.DeleteOffsets(ctx, topic, "g", nil)
			return err
		},
	}
	// prepare commits in both partitions, and returns what gives the second an owner.
	prepare := func(t *testing.T, w *world) (topic *broker.Topic, join func() error) {
		topic, err := w.Create("two", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		for _, p := range topic.Partitions() {
			require.NoError(t, commit(p, "g", 0, 0))
		}
		return topic, func() error {
			_, _, err := topic.Partitions()[1].Groups().Reposition(&protocol.OwnerRecord{Group: "g", Member: 1, Epoch: 1}, nil)
			return err
		}
	}
	requirePartlyDeleted := func(t *testing.T, topic *broker.Topic, err error) {
		require.Equal(t, protocol.UnknownOutcome, code.Of(err).Code, "%v", err)
		require.False(t, topic.Partitions()[0].Groups().Knows("g"))
		require.True(t, topic.Partitions()[1].Groups().Knows("g"))
	}
	for name, remove := range deletions {
		t.Run(name+"/standalone", func(t *testing.T) {
			var onFlush atomic.Pointer[func() error]
			disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
				if op.Kind != vfs.OpSync {
					return nil
				}
				if f := onFlush.Swap(nil); f != nil {
					return (*f)()
				}
				return nil
			})
			b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return time.Now().UnixNano() }, Upkeep: -1, JournalBytes: -1})
			require.NoError(t, err)
			w := &world{b, New(b, nil)}
			defer func() { require.NoError(t, w.close()) }()
			topic, join := prepare(t, w)
			onFlush.Store(&join) // while the first partition flushes its deletion
			requirePartlyDeleted(t, topic, remove(t.Context(), w, topic))
		})
		t.Run(name+"/cluster", func(t *testing.T) {
			inBubble(t, nil, func(t *testing.T, w *world, c *fakeCluster) {
				topic, join := prepare(t, w)
				c.intercept = func(asked call) error {
					if asked.Verb == verbForget || asked.Verb == verbClear {
						return join()
					}
					return nil
				}
				requirePartlyDeleted(t, topic, remove(t.Context(), w, topic))
			})
		})
	}
}
