package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// unfinished is the work that one round of a release's testdata/flowclient, filterclient and rewindclient has left. Its
// methods run in virtual or in real time.
type unfinished struct {
	t       *testing.T
	release Release
	c       *client.Client
	round   string
}

// The jobs that flowclient leaves in the topic albums.
var (
	cancelledFlow = client.JobAt(0, 0)
	openFlow      = client.JobAt(0, 2)
)

func (u unfinished) named(prefix string) string { return prefix + "-" + u.round }

// finish checks that all of the work is as it was left, and completes it.
func (u unfinished) finish() {
	u.requireTransactions(map[string]string{"aborted": "aborted", "committed": "committed", "open": "open", "abandoned": "open", "behind": "committed"})
	u.awaitTransfers("committed")
	u.commit("open")
	require.NoError(u.t, u.c.AbortTransaction(u.t.Context(), u.named("abandoned")))
	u.finishTransfers("committed", "open", "behind")
	u.finishFlows()
	u.requireSchedules()
	if u.hasFilters() {
		u.commit("cashier")
		u.finishFiltered(true)
		u.finishDeadSteps()
	}
	if u.hasRewinds() {
		u.finishRewindClient()
	}
}

// finishRestored is finish after a restore, which aborts the open transactions.
func (u unfinished) finishRestored() {
	u.finishTransfers("committed", "behind")
	u.finishFlows()
	u.requireSchedules()
	if u.hasFilters() {
		u.finishFiltered(false)
		u.finishDeadSteps()
	}
	if u.hasRewinds() {
		u.finishRewindClient()
	}
}

func (u unfinished) requireTransactions(states map[string]string) {
	for name, state := range states {
		info, err := u.c.DescribeTransaction(u.t.Context(), u.named(name))
		require.NoError(u.t, err)
		require.Equal(u.t, state, info.State, info.ID)
		if state == "open" {
			require.ElementsMatch(u.t, []uint32{0, 1}, info.Partitions[u.named("transfers")], info.ID)
		}
	}
}

// commit sends the request that the transaction's producer would send.
func (u unfinished) commit(name string) {
	info, err := u.c.DescribeTransaction(u.t.Context(), u.named(name))
	require.NoError(u.t, err)
	end := txn.EndRequest{Producer: txn.Producer{ID: info.ProducerID, Epoch: info.Epoch}, Commit: true, RaiseEpoch: true}
	require.NoError(u.t, raw.Of(u.c).Ask(u.t.Context(), protocol.OpTxnEnd, info.ID, &end, nil))
}

// awaitTransfers requires that readers get exactly the messages of these transactions, from both partitions.
func (u unfinished) awaitTransfers(names ...string) {
	awaitValues(u.t, u.c, u.named("transfers"), slices.Repeat(names, 2))
}

// awaitValues waits until a topic has these values, because partitions learn of a commit after its reply.
func awaitValues(t *testing.T, c *client.Client, topic string, want []string) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for len(values(t, c, topic)) < len(want) && time.Now().Before(deadline) {
		time.Sleep(100 * time.Millisecond)
	}
	require.ElementsMatch(t, want, values(t, c, topic), topic)
}

// finishTransfers requires that a stream and the queue get the messages of these transactions, and no others.
func (u unfinished) finishTransfers(names ...string) {
	u.awaitTransfers(names...)
	var want []string
	for _, name := range slices.Repeat(names, 2) {
		want = append(want, name+"#1")
	}
	require.ElementsMatch(u.t, want, workOn(u.t, u.c, u.named("transfers"), "q", len(want)))
}

func (u unfinished) finishFlows() {
	t, topic := u.t, u.named("albums")
	require.Equal(t, "cancelled", statusOf(t, u.c, topic, "q", cancelledFlow.Follow()).State.String())
	waiting := statusOf(t, u.c, topic, "q", openFlow.Follow())
	require.Equal(t, "waiting", waiting.State.String())
	require.Equal(t, "2 of 3 parts", waiting.Progress)

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	q, err := u.c.Queue(topic, "q", client.NoCreate())
	require.NoError(t, err)
	// The callback does not allow failed parts, so it runs only if the dead one is cancelled.
	for part, err := range q.Parts(ctx, client.JobAt(0, waiting.Offset)) {
		require.NoError(t, err)
		if part.State == protocol.StateDead {
			_, err := q.Cancel(ctx, client.JobAt(0, part.Offset))
			require.NoError(t, err)
		}
	}
	ran := workOn(t, u.c, topic, "q", 3)
	// Release 0.6.0 did not record dead parts, so they count as lost, and the callback needs a redrive.
	if len(ran) == 2 {
		isCallback := func(letter *client.Record) bool { return string(letter.Value) == "callback" }
		_, err := q.Redrive(ctx, client.RedriveOptions{Filter: isCallback})
		require.NoError(t, err)
		ran = append(ran, workOn(t, u.c, topic, "q", 1)...)
	}
	require.Equal(t, []string{"inner part#1", "inner callback#1", "callback#1"}, ran)
	callback, err := q.Wait(ctx, openFlow)
	require.NoError(t, err)
	require.Equal(t, "acked", callback.State.String())

	var parts []string
	for part, err := range q.Parts(ctx, client.JobAt(0, callback.Offset)) {
		require.NoError(t, err)
		require.Empty(t, strings.Trim(part.Result, "r"))
		parts = append(parts, fmt.Sprintf("%s with %d bytes", part.State, len(part.Result)))
	}
	require.Equal(t, []string{"acked with 1048576 bytes", "dead with 0 bytes", "acked with 0 bytes"}, parts)
}

func (u unfinished) requireSchedules() {
	n := 0
	for s, err := range u.c.Crons(u.t.Context(), u.named("reports")) {
		require.NoError(u.t, err)
		require.True(u.t, string(s.Value) == fmt.Sprintf("%016000d", n), "the value of schedule %s", s.Name)
		n++
	}
	require.Equal(u.t, 20, n)
}
