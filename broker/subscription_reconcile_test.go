package broker

import (
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestChangeOfAQueueThatReachedOnlySomePartitionsIsReconciled(t *testing.T) {
	for _, name := range []string{"delete", "alter", "alter and restart"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var full atomic.Bool
				o := options(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
					writes := op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev
					if full.Load() && writes && strings.Contains(op.Name, "/1/") {
						return syscall.ENOSPC
					}
					return nil
				}))
				o.Upkeep = -1
				o.Topic = protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}
				b := open(t, o)
				spec := protocol.SubscriptionSpec{Name: "q"}
				_, err := b.CreateSubscription(t.Context(), "t", &spec, 0)
				require.NoError(t, err)

				full.Store(true)
				if name == "delete" {
					require.Error(t, b.DeleteSubscription(t.Context(), "t", "q"))
				} else {
					spec.Settings = protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 1}}
					_, err = b.CreateSubscription(t.Context(), "t", &spec, protocol.SubscriptionAlter)
					require.Error(t, err)
				}
				full.Store(false)
				if name == "alter and restart" {
					require.NoError(t, b.Close())
					b = open(t, o)
				}

				topic, err := b.Topic("t")
				require.NoError(t, err)
				queuesOf := func(partition int) map[uint32]protocol.SubscriptionRecord {
					live, _, _ := topic.Partitions()[partition].Subscriptions()
					return live
				}
				require.NotEqual(t, queuesOf(0), queuesOf(1))
				b.Tend(t.Context())
				require.Equal(t, queuesOf(0), queuesOf(1))
			})
		})
	}
}

func TestAPartitionThatMissedAChangeOfAQueueDoesNotUndoIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 3
		o := options(vfs.NewMem())
		o.Upkeep = -1
		o.Topic = protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}}
		b := open(t, o)
		for i := range partitions {
			_, err := b.CreateSubscription(t.Context(), "t", &protocol.SubscriptionSpec{Name: strconv.Itoa(i)}, 0)
			require.NoError(t, err)
		}
		topic, err := b.Topic("t")
		require.NoError(t, err)
		for i, absent := range topic.Partitions() { // each misses the change of another queue
			s := topic.subs.byName[strconv.Itoa(i)]
			change := protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: s.generation, At: s.created, Spec: s.spec}
			change.Spec.DeadLetter = "changed"
			others := topic.availablePartitions()
			delete(others, absent)
			require.NoError(t, topic.record(t.Context(), others, change))
		}
		require.NoError(t, b.Close())

		b = open(t, o)
		b.Tend(t.Context())
		topic, err = b.Topic("t")
		require.NoError(t, err)
		for _, p := range topic.Partitions() {
			live, _, _ := p.Subscriptions()
			require.Len(t, live, partitions)
			for _, r := range live {
				require.Equal(t, "changed", r.Spec.DeadLetter)
			}
		}
	})
}
