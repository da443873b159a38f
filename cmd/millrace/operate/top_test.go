package operate

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

func at(second int, stats map[string]uint64) sample {
	return sample{at: time.Unix(int64(second), 0), stats: stats}
}

func TestRatesUseDeltasAndHandleRestarts(t *testing.T) {
	before := at(10, map[string]uint64{"pid": 1, "records_appended": 100, "records_sent": 50, "queue_messages_delivered": 5, "syncs": 10, "sync_nanos": 1e9, "cpu_nanos": 1e9, "bytes_in": 7})
	now := at(12, map[string]uint64{"pid": 1, "records_appended": 300, "records_sent": 70, "queue_messages_delivered": 15, "syncs": 14, "sync_nanos": 1e9 + 8e6, "cpu_nanos": 2e9, "bytes_in": 27, "connections_clients": 3})
	r := between(before, now)
	require.Equal(t, []float64{2, 100, 10, 10, 2, 2, 50}, []float64{r.Seconds, r.MessagesIn, r.MessagesOut, r.BytesIn, r.Syncs, r.SyncMillis, r.CPU})
	require.EqualValues(t, 3, r.Connections)
	require.False(t, r.Restarted)
	now.stats["pid"] = 2
	r = between(before, now)
	require.True(t, r.Restarted)
	require.Equal(t, 150.0, r.MessagesIn)
	require.Zero(t, between(before, at(10, before.stats)).MessagesIn, "no time has passed")
}

func TestLinesFitAndShowTheWorstFirst(t *testing.T) {
	f := TopFrame{}
	for i := range 30 {
		f.Groups = append(f.Groups, TopGroup{Name: fmt.Sprintf("g%02d", i), Lag: uint64(30 - i)})
		f.Queues = append(f.Queues, TopQueue{Topic: "t", Name: fmt.Sprintf("q%02d", i)})
	}
	f.Queues[0].Name = "\x1b[2J"
	for most := range 40 {
		lines := f.lines("h:1", most)
		require.LessOrEqual(t, len(lines), max(most, 3))
		require.NotContains(t, strings.Join(lines, "\n"), "\x1b")
	}
	text := strings.Join(f.lines("h:1", 17), "\n")
	require.Contains(t, text, "g04")
	require.NotContains(t, text, "g05")
	require.Contains(t, text, "q04")
	f.Groups = nil
	require.Contains(t, strings.Join(f.lines("h:1", 17), "\n"), "q09", "room that groups do not need is for queues")
}

// run runs a command line against the broker.
func run(t *testing.T, addr string, line string) string {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code := cli.Run(t.Context(), []cli.Command{Top, Stat}, append(strings.Fields(line), "-a", addr), cli.World{
		Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Now: time.Now})
	require.Equal(t, cli.ExitOK, code, stderr.String())
	return stdout.String()
}

func TestTopAndStatReportBrokerActivity(t *testing.T) {
	b := brokertest.Start(t)
	c, err := client.Open(t.Context(), b.Addr())
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	p, err := c.NewProducer()
	require.NoError(t, err)
	for range 3 {
		_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("hi")})
		require.NoError(t, err)
	}
	_, err = c.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "mailer"}, false)
	require.NoError(t, err)
	require.NoError(t, c.CommitGroup(t.Context(), "billing", "orders", map[uint32]uint64{0: 1}))

	var f TopFrame
	lines := strings.Split(strings.TrimSpace(run(t, b.Addr(), "top -n 2 -i 50ms -o json")), "\n")
	require.Len(t, lines, 2)
	require.NoError(t, json.Unmarshal([]byte(lines[1]), &f))
	require.Equal(t, "billing", f.Groups[0].Name)
	require.EqualValues(t, 2, f.Groups[0].Lag)
	require.Equal(t, []TopQueue{{Topic: "orders", Name: "mailer", Ready: 3}}, f.Queues)
	require.Positive(t, f.Rates.Requests, "its own")
	require.Positive(t, f.Rates.Connections)
	text := run(t, b.Addr(), "top -n 1 -i 50ms")
	require.Regexp(t, `billing +0 +2 `, text)
	require.Regexp(t, `orders +mailer +0 +3 +0 +0 +0`, text)
	require.NotContains(t, text, "\x1b")

	require.Equal(t, 3, strings.Count(run(t, b.Addr(), "stat -n 2 -i 50ms -o csv"), "\n"))
	require.Equal(t, 1+headEvery+1+1, strings.Count(run(t, b.Addr(), fmt.Sprintf("stat -n %d -i 50ms", headEvery+1)), "\n"))
	var r Rates
	require.NoError(t, json.Unmarshal([]byte(run(t, b.Addr(), "stat -n 1 -i 50ms -o json")), &r))
	require.Positive(t, r.BytesOut)
}
