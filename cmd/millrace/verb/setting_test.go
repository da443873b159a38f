package verb

import (
	"flag"
	"github.com/stretchr/testify/require"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
)

func TestSettingsTakeTheirUnits(t *testing.T) {
	for text, want := range map[string]uint64{
		"partitions=12": 12, "retention=7d": 7 * 24 * 3600 * 1000, "retention=0": 0, "retention=1500ms": 1500, "retention-bytes=50GiB": 50 << 30,
		"segment_bytes=64k": 64 << 10, "durability=written": uint64(protocol.LevelWritten), " max_message_bytes = 1MB ": 1_000_000,
		"cleanup=compact,delete": 3, "cleanup=delete+compact": 3, "min_dirty=70": 70, "retention-policy=interest": 1, "retention_policy=limits": 0, "min_dirty=70%": 70,
		"replica_ack=leader": 1, "replica_ack=quorum": 0,
	} {
		v := Settings{table: protocol.Settings}
		require.NoError(t, v.Set(text), text)
		require.Equal(t, want, v.List[0].Value, text)
		require.NoError(t, v.List.Check())
	}
}

func TestSettingErrorsListValidValues(t *testing.T) {
	for text, want := range map[string]string{
		"retention":         "not NAME=VALUE",
		"retnetion=7d":      "did you mean retention?",
		"retention=7":       "no unit",
		"retention=1us":     "whole milliseconds",
		"partitions=0":      "1 to 1024",
		"partitions=2000":   "1 to 1024",
		"segment_bytes=1":   "64KiB to",
		"durability=topic":  "none, written, durable, quorum",
		"durability=durble": "did you mean durable?",
		"destination=maybe": "not yes or no",
		"cleanup=compct":    "did you mean compact?",
		"min_dirty=101%":    "0% to 100%",

		"retention_policy=intrest": "did you mean interest?",
		"replica_ack=all":          "not one of quorum, leader",
	} {
		v := Settings{table: protocol.Settings}
		require.ErrorContains(t, v.Set(text), want, text)
		require.Empty(t, v.List)
	}
	v := Settings{table: protocol.Settings}
	require.NoError(t, v.Set("partitions=1"))
	require.ErrorContains(t, v.Set("partitions=2"), "given twice")
}

func allSettings() (list []*protocol.SettingSpec) {
	for _, table := range [][]protocol.SettingSpec{protocol.Settings, protocol.QueueSettings} {
		for i := range table {
			list = append(list, &table[i])
		}
	}
	return list
}

func TestSettingTextIsReadBack(t *testing.T) {
	for _, spec := range allSettings() {
		most := spec.Max
		if spec.Unit == "ms" {
			most = min(spec.Max, uint64(1<<63-1)/uint64(time.Millisecond))
		}
		for _, value := range []uint64{spec.Min, spec.Default, most} {
			s, err := manage.ParseSetting(spec, SettingText(spec, value))
			require.NoError(t, err, spec.Name)
			require.Equal(t, protocol.Setting{ID: spec.ID, Value: value}, s)
		}
	}
}

func TestEverySettingHasAFlag(t *testing.T) {
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	v := TopicSettingFlags(fs)
	require.NoError(t, fs.Parse([]string{"-p", "3", "--retention", "1d", "--retention-bytes=1GiB", "--segment-bytes", "1MiB", "--segment-age", "0",
		"--durability", "none", "--max-message-bytes", "2KiB", "--ttl", "5m", "--destination",
		"--cleanup", "compact", "--delete-retention", "1h", "--min-dirty", "20%", "--retention-policy", "interest",
		"--max-backlog", "10", "--compress", "--archive", "--archive-retention", "1h", "--archive-bytes", "1GiB", "--replicas", "3",
		"--id-window", "1h", "--max-ids", "10", "--replica-ack", "leader", "--log-append-time", "--key-hash", "murmur2", "--compression", "lz4", "--min-compaction-lag", "1m", "--max-compaction-lag", "1h",
		"--convert-kafka"}))
	require.Len(t, v.List, 28)
	for _, spec := range protocol.Settings {
		require.NotNil(t, fs.Lookup(strings.ReplaceAll(spec.Name, "_", "-")), spec.Name)
	}
	require.ErrorContains(t, fs.Parse([]string{"--set", "partitions=4"}), "given twice")
	require.Equal(t, "0 (keep forever)", SettingLine(protocol.SettingByName("retention"), 0))
	require.Equal(t, "none", SettingLine(protocol.SettingByName("durability"), 0))
	require.Equal(t, "no (messages are accepted without a queue)", SettingLine(protocol.SettingByName("destination"), 0))
	require.Equal(t, "yes", SettingLine(protocol.SettingByName("destination"), 1))
}
