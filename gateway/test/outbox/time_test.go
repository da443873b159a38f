//go:build unix

package outbox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func TestDelayCountsFromTheInsert(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.addLine("sales", `{"value":"overdue","delay":"1m"}`)
		f.addLine("sales", `{"value":"SQL","delay":"10m"}`)
		f.add(client.Message{Topic: "sales", Value: []byte("Go"), Delay: 10 * time.Minute})
		pass(8 * time.Minute)
		f.relay(defaults)
		pass(2*time.Minute - time.Second)
		require.Zero(f, f.status("sales").Waiting)
		require.Equal(f, []string{"overdue"}, f.values("sales"))
		pass(2 * time.Second)
		require.ElementsMatch(f, []string{"overdue", "SQL", "Go"}, f.values("sales"))
	})
}

func TestTimeInTheTableUsesUpTheTimeToLive(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.add(client.Message{Topic: "sales", Value: []byte("alive"), TTL: 10 * time.Minute})
		f.add(client.Message{Topic: "sales", Value: []byte("expired"), TTL: time.Minute})
		f.addLine("sales", `{"value":"delayed","delay":"5m","ttl":"10m"}`)
		pass(8 * time.Minute)
		left := map[string]time.Duration{}
		_, stop := f.relayWith(f.intercepted(func(m client.Message) error {
			left[string(m.Value)] = m.TTL
			return nil
		}), defaults)
		f.awaitRows("sales", 0, 0)
		stop()
		require.Equal(f, map[string]time.Duration{"alive": 2 * time.Minute, "expired": time.Millisecond, "delayed": 7 * time.Minute}, left)
	})
}

func TestAgeIsThatOfTheOldestWaitingRow(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.addLine("sales", "malformed")
		_, stop := f.relay(defaults)
		f.awaitRows("sales", 0, 1)
		stop()
		require.Zero(f, f.status("sales").Oldest)

		pass(time.Minute)
		f.add(message("sales", "", "older"))
		pass(90 * time.Second)
		f.add(message("sales", "", "newer"))
		require.Equal(f, 90*time.Second, time.Since(f.status("sales").Oldest).Truncate(time.Millisecond))
	})
}
