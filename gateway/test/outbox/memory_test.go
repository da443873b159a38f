//go:build unix

package outbox

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// addBacklogs gives each of several new topics rows of a size.
func (f *fixture) addBacklogs(topics, rows, size int) (names []string) {
	for i := range topics {
		name := fmt.Sprint("docs-", i)
		f.topic(name)
		f.add(slices.Repeat([]client.Message{message(name, "", strings.Repeat("x", size))}, rows)...)
		names = append(names, name)
	}
	return names
}

func TestAllTopicsShareOneLimitOnRows(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		const size = 900 << 10
		topics := f.addBacklogs(60, 1, size)
		var held atomic.Int64
		proceed := make(chan struct{})
		f.relayWith(f.intercepted(func(m client.Message) error {
			if m.Topic != "small" {
				held.Add(size)
				<-proceed
			}
			return nil
		}), defaults)
		pass(time.Second)
		heldAtOnce := held.Load()

		// The large rows are stuck, and more of them wait for room.
		f.topic("small")
		f.add(message("small", "", "passes"))
		pass(time.Second)
		passed := f.values("small")
		close(proceed)
		require.Less(f, heldAtOnce, int64(40<<20))
		require.Len(f, passed, 1)
		for _, topic := range topics {
			f.awaitRows(topic, 0, 0)
		}
	})
}

func TestRowLargerThanEveryLimitKeepsItsPlace(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales", client.TopicMaxMessageBytes(20<<20))
		large := strings.Repeat("2", 17<<20)
		f.add(message("sales", "k", "1"), message("sales", "k", large), message("sales", "k", "333"))
		f.relay(defaults)
		f.awaitRows("sales", 0, 0)
		var sizes []int
		for _, value := range f.values("sales") {
			sizes = append(sizes, len(value))
		}
		require.Equal(f, []int{1, 17 << 20, 3}, sizes)
	})
}

func TestManyTopicsTakeFewOfTheApplicationsConnections(t *testing.T) {
	t.Parallel()
	f := postgresFixture(t)
	f.addBacklogs(40, 1, 1)
	relay, _ := f.relay(outbox.RelayOptions{})
	system.Await(t, "all rows", func() bool { return relay.Published() == 40 })
	require.LessOrEqual(t, f.db.Stats().OpenConnections, 5)
}

func TestTopicThatFailsOnALargeRowStaysPaused(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		topic := f.addBacklogs(1, 1, 100<<10)[0]
		var sends atomic.Int32
		failing := f.intercepted(func(client.Message) error {
			sends.Add(1)
			return protocol.UnknownOutcome
		})
		var log system.Output
		relay, _ := f.relayWith(failing, outbox.RelayOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		pass(30 * time.Second)
		require.Less(f, sends.Load(), int32(15))
		require.Error(f, relay.Paused(topic))
		require.Equal(f, 1, strings.Count(log.String(), "paused"))

		f.exec(`DELETE FROM millrace_outbox`)
		pass(10 * time.Second)
		require.NoError(f, relay.Paused(topic))
	})
}
