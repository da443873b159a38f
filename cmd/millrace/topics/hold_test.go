//go:build !skiplong

package topics

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

func TestAFlowIsShownAsAHold(t *testing.T) {
	h := protocol.PartitionHold{By: protocol.HeldByFlow, Subscription: "mailer", Offset: 12, Bytes: 1024}
	require.Equal(t, "retention keeps 1.00 KiB in jobs/0: queue mailer retains the flow of jobs/0@12", holdLine("jobs", &h))
	h.Delayed = 1
	require.Contains(t, holdLine("jobs", &h), "jobs/0#12")
}

func TestHoldsNameABatchAndALackOfSpace(t *testing.T) {
	h := protocol.PartitionHold{By: protocol.HeldByBatch, Subscription: "q", Offset: 3, Bytes: 1024, Consumers: 1}
	require.Equal(t, "retention keeps 1.00 KiB in t/0: queue q has not finished the batch of t/0@3", holdLine("t", &h))
	h.By, h.Consumers = protocol.HeldBySpace, 0
	require.Equal(t, "retention keeps 1.00 KiB in t/0: queue q has no disk space to finish t/0@3; add or free some", holdLine("t", &h))
}

func TestHoldsAreShown(t *testing.T) {
	info := protocol.TopicInfo{Name: "jobs", Settings: protocol.TopicSettings{{ID: protocol.SettingRetentionPolicy, Value: 1}}, Partitions: make([]protocol.PartitionInfo, 3),
		Holds: []protocol.PartitionHold{
			{Partition: 0, By: protocol.HeldByInterest, Subscription: "mailer", Offset: 12, Since: 1_800_000_000_000_000_000, Bytes: 1 << 30},
			{Partition: 1, By: protocol.HeldByLetters, Subscription: "mailer", Offset: 7, Bytes: 2048, Consumers: 3},
			{Partition: 2, By: protocol.HeldByDelayed, Offset: 99, Bytes: 4096, Delayed: 5},
			{Partition: 2, By: protocol.HeldByCompaction, Subscription: "audit", Offset: 3, Bytes: 1024},
			{Partition: 0, By: protocol.HeldByCompactionTransaction, Subscription: "billing", Since: 1_800_000_000_000_000_000, Bytes: 1024},
			{Partition: 1, By: protocol.HeldByTransaction, Since: 1_800_000_000_000_000_000, Bytes: 1024}}}
	var text, object bytes.Buffer
	require.NoError(t, printTopic(&cli.Call{World: cli.World{Stdout: &text}}, info))
	for _, want := range []string{"retention_policy  interest",
		"retention keeps 1.00 GiB in jobs/0: queue mailer has not settled jobs/0@12, of 2027-01-15T08:00:00Z; it has no consumers\n",
		"retention keeps 2.00 KiB in jobs/1: queue mailer has yet to dead-letter jobs/1@7\n",
		"retention keeps 4.00 KiB in jobs/2: pending delayed batches take more than half of it, 5 starting at ticket jobs/2#99\n",
		`compaction skips 1.00 KiB in jobs/0: the transaction of "billing", of 2027-01-15T08:00:00Z, is still open`,
		"retention keeps 1.00 KiB in jobs/1: a transaction, of 2027-01-15T08:00:00Z, is still open",
		"compaction skips 1.00 KiB in jobs/2: queue audit has not settled jobs/2@3; it has no consumers\n"} {
		require.Contains(t, text.String(), want)
	}
	require.NoError(t, printTopic(&cli.Call{World: cli.World{Stdout: &object}, Output: cli.OutputJSON}, info))
	var facts struct {
		Settings map[string]any  `json:"settings"`
		Held     json.RawMessage `json:"held"`
	}
	require.NoError(t, json.Unmarshal(object.Bytes(), &facts))
	require.Equal(t, map[string]any{"retention_policy": "interest"}, facts.Settings)
	require.JSONEq(t, `[`+
		`{"partition":0,"by":"interest","subscription":"mailer","offset":12,"since":"2027-01-15T08:00:00Z","bytes":1073741824,"delayed":0,"consumers":0},`+
		`{"partition":1,"by":"dead letters","subscription":"mailer","offset":7,"since":"","bytes":2048,"delayed":0,"consumers":3},`+
		`{"partition":2,"by":"delayed messages","subscription":"","offset":99,"since":"","bytes":4096,"delayed":5,"consumers":0},`+
		`{"partition":2,"by":"compaction","subscription":"audit","offset":3,"since":"","bytes":1024,"delayed":0,"consumers":0},`+
		`{"partition":0,"by":"compaction by transaction","subscription":"","transaction":"billing","offset":0,"since":"2027-01-15T08:00:00Z","bytes":1024,"delayed":0,"consumers":0},`+
		`{"partition":1,"by":"transaction","subscription":"","offset":0,"since":"2027-01-15T08:00:00Z","bytes":1024,"delayed":0,"consumers":0}]`, string(facts.Held))
}
