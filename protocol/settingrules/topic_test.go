package settingrules_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

func TestEverySettingCanDifferFromWhatABrokerLists(t *testing.T) {
	defaults, err := catalog.SettingsOf(nil, nil)
	require.NoError(t, err)
	for _, spec := range protocol.Settings {
		if spec.ID == protocol.SettingReplicas { // a standalone broker has none
			continue
		}
		_, differs := settingrules.TopicDiffers(defaults.List(), protocol.Setting{ID: spec.ID, Value: spec.Default + 1})
		require.True(t, differs, spec.Name)
		_, differs = settingrules.TopicDiffers(defaults.List(), protocol.Setting{ID: spec.ID, Value: spec.Default})
		require.False(t, differs, spec.Name)
	}
}
