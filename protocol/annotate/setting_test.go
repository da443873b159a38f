package annotate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

func TestATaggedFilterIsShownAsText(t *testing.T) {
	list := protocol.TopicSettings{{ID: protocol.SettingMaxAttempts, Value: 3}}
	for _, value := range settings.EncodeText("type=order") {
		list = append(list, protocol.Setting{ID: settings.Match, Value: value})
	}
	shown := func(list protocol.TopicSettings) (values []string) {
		for p := range ExplainMessage(MessageByName("Settings"), list.AppendTo(nil)) {
			values = append(values, p.Value)
		}
		return values
	}
	const id = "match (16640)"
	require.Equal(t, []string{"4", "max_attempts (257)", "3", id, `10 bytes: "type=order"`, id, `"type=ord"`, id, `"er"`}, shown(list))
	require.Equal(t, []string{"1", id, "10"}, shown(list[1:2]), "an incomplete text stays a number")

	for _, word := range []string{"16640", "0x4100", "match"} {
		found := About(word)
		require.NotEmpty(t, found, word)
		require.EqualValues(t, settings.Match, found[0].Value, word)
	}
}
