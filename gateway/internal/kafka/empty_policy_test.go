package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestEmptyPolicySuspendsRetention(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			check := func(retention time.Duration, configs map[string]string) {
				t.Helper()
				require.EqualValues(t, retention.Milliseconds(), e.setting("orders", protocol.SettingRetention))
				require.Equal(t, configs, e.overrides())
			}
			set := func(name, value string) {
				t.Helper()
				require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: name, Value: &value}))
			}
			const policy, retention, size = "cleanup.policy", "retention.ms", "retention.bytes"
			require.NoError(t, e.define("orders", map[string]string{policy: "", size: "5000"}))
			check(0, map[string]string{policy: "", size: "5000"})
			require.Zero(t, e.setting("orders", protocol.SettingRetentionBytes))

			// MirrorMaker deletes the configs that are unset at its source.
			require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: kadm.DeleteConfig, Name: retention}, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: size}))
			check(0, map[string]string{policy: ""})
			set(retention, "1000")
			check(0, map[string]string{policy: "", retention: "1000"})
			set(policy, "delete")
			check(time.Second, map[string]string{policy: "delete", retention: "1000"})

			// A retention from another interface is restored too.
			e.createTopic("orders", 1, client.TopicRetention(time.Minute))
			require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: kadm.SubtractConfig, Name: policy, Value: new("delete")}))
			check(0, map[string]string{policy: "", retention: "60000"})
			require.NoError(t, e.alterOrders(kadm.AlterConfig{Op: kadm.DeleteConfig, Name: policy}))
			check(time.Minute, map[string]string{retention: "60000"})

			// Setting one there ends the empty policy.
			set(policy, "")
			e.createTopic("orders", 1, client.TopicRetention(time.Second))
			check(time.Second, map[string]string{retention: "1000"})
			set(retention, "-1")
			check(0, map[string]string{retention: "-1"})
		})
	}
}
