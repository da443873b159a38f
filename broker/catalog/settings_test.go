package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestEverySettingHasItsOwnPlaceAndSurvivesTheTopicFile(t *testing.T) {
	defaults, err := SettingsOf(nil, nil)
	require.NoError(t, err)
	for _, changed := range protocol.Settings {
		value := changed.Default + 1
		if value > changed.Max {
			value = changed.Min
		}
		topic := Topic{Name: "t", ID: 1}
		topic.Settings, err = SettingsOf(protocol.TopicSettings{{ID: changed.ID, Value: value}}, nil)
		require.NoError(t, err)
		body, err := topic.encode()
		require.NoError(t, err)
		read, err := decode(body)
		require.NoError(t, err)

		for _, spec := range protocol.Settings {
			want := defaults.Value(spec.ID)
			if spec.ID == changed.ID {
				want = value
			}
			require.Equal(t, want, read.Settings.Value(spec.ID), "%s after a change of %s", spec.Name, changed.Name)
		}
	}
}
