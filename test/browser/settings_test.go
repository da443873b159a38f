package browser

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestALowerLimitAsksBeforeItRemovesMessages(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	for range 15 {
		publish(t, server.Client, client.Message{Topic: "t", Value: make([]byte, 10_000)})
	}
	b := startBrowser(t, server.url())
	b.open("/topics/t/settings")
	b.until(`(row => row && (observer.disconnect(), row.querySelector('button').click(), true))(find('tr', 'retention_bytes'))`)
	b.enter("value", "100KiB")
	b.click("dialog button", "Save")
	b.see("dialog .note", "This change removes 5 messages")
	b.click("dialog button", "Change")
	b.see("#notices", "retention_bytes is now 100")
}

func TestALimitWithoutEffectIsRefused(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	compacted := protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}}
	_, err := server.Client.CreateTopic(t.Context(), "t", compacted, false)
	require.NoError(t, err)
	b := startBrowser(t, server.url())
	b.open("/topics/t/settings")
	b.until(`(row => row && (observer.disconnect(), row.querySelector('button').click(), true))(find('tr', 'retention_bytes'))`)
	b.enter("value", "100KiB")
	b.click("dialog button", "Save")
	b.see("dialog .note.bad", "retention_bytes has no effect with cleanup=compact")
}
