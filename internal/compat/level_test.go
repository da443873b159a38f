package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// A new setting that gets no level of its own would inherit that of an older one.
func TestASettingWaitsExactlyForTheReleasesThatLackIt(t *testing.T) {
	for _, r := range releasesSince("0.2.0") {
		tables := released(t, r, "tables.txt").String()
		check := func(s protocol.SettingSpec, c meta.Command) {
			known := strings.Contains(tables, fmt.Sprintf("\nsetting %s %d ", s.Name, s.ID))
			require.Equal(t, known, c.Level() <= r.Level, "%s has level %d, and release %s level %d", s.Name, c.Level(), r.Version, r.Level)
		}
		for _, s := range protocol.Settings {
			check(s, meta.Command{AlterTopic: &meta.AlterTopic{Settings: protocol.TopicSettings{{ID: s.ID, Value: s.Default + 1}}}})
		}
		for _, s := range protocol.QueueSettings {
			change := &meta.AlterSubscription{}
			change.Spec.Settings = protocol.SubscriptionSettings{{ID: s.ID, Value: s.Default + 1}}
			check(s, meta.Command{AlterSubscription: change})
		}
	}
}
