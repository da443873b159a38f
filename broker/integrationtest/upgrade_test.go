package integrationtest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/clusterapi"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/message/schemawire"
	"github.com/millrace-mq/millrace/internal/message/settingrules"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAStandaloneBrokerHoldsAnUpgradeUntilItStartsWithoutTheHold(t *testing.T) {
	o := broker.Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }, Upkeep: -1, UpgradeHold: "0.2.0"}
	_, err := broker.Open(o)
	require.ErrorContains(t, err, "only at release 0.3.0")
	for _, run := range []struct {
		topic, hold string
		want        clusterinfo.UpgradeState
	}{
		{"first", "0.3.0", clusterinfo.UpgradeHeld},
		{"again", "0.3.0", clusterinfo.UpgradeHeld},
		{"released", "", clusterinfo.UpgradeComplete},
		{"too-late", "0.3.0", clusterinfo.UpgradeComplete},
	} {
		o.UpgradeHold = run.hold
		b, err := broker.Open(o)
		require.NoError(t, err)
		in := clusterapi.Of(b)
		require.Equal(t, run.want, in.UpgradeState(), run.topic)
		schema := func(document string) error {
			_, err := in.PutSchema(t.Context(), run.topic, &schemawire.Put{Document: document})
			return err
		}
		_, err = b.Create(run.topic, protocol.TopicSettings{{ID: protocol.SettingLogAppendTime, Value: 1}})
		require.NoError(t, err)
		require.NoError(t, schema(`{"type":"object"}`))
		lag := &settingrules.TopicDefinition{Settings: protocol.TopicSettings{{ID: protocol.SettingMinCompactionLag, Value: 1000}}}
		label := &settingrules.TopicDefinition{Set: settingrules.Labels{"a": "b"}}
		for i, err := range []error{
			in.Define(t.Context(), run.topic+"-lag", lag), in.Define(t.Context(), run.topic+"-label", label),
			in.Redefine(t.Context(), run.topic, lag), in.Redefine(t.Context(), run.topic, label), schema(`{"dependencies":{"a":["b"]}}`),
		} {
			if run.want == clusterinfo.UpgradeHeld {
				require.ErrorContains(t, err, "the upgrade is held", i)
			} else {
				require.NoError(t, err, i)
			}
		}
		require.NoError(t, b.Close())
	}
}

func TestTheHoldOfAStandaloneBrokerMovesForwardButNotBack(t *testing.T) {
	disk := vfs.NewMem()
	for _, run := range []struct {
		hold, heldAt string
		level        meta.Level
	}{
		{"0.3.0", "0.3.0", 2},
		{"0.4.0", "0.4.0", 3}, {"0.3.0", "0.4.0", 3},
		{"0.5.0", "0.5.0", 4}, {"0.4.0", "0.5.0", 4},
		{"0.6.0", "0.6.0", 5}, {"0.5.0", "0.6.0", 5},
		{"0.7.0", "0.7.0", 6}, {"0.6.0", "0.7.0", 6},
		{"0.8.0", "0.8.0", 7}, {"0.7.0", "0.8.0", 7},
		{"0.9.0", "0.9.0", 8}, {"0.8.0", "0.9.0", 8},
	} {
		b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return 1 }, Upkeep: -1, UpgradeHold: run.hold})
		require.NoError(t, err)
		require.NoError(t, clusterapi.Of(b).RequireLevel(run.level))
		require.ErrorContains(t, clusterapi.Of(b).RequireLevel(run.level+1), "held on this broker, and release "+run.heldAt)
		require.NoError(t, b.Close())
	}
}
