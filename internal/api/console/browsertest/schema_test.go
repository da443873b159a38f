package browsertest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestSchemaTab(t *testing.T) {
	const schema = `{"title":"<b>x</b>","required":["id"],"maximum":9007199254740993}`
	server := startBroker(t, t.TempDir(), nil)
	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("{}")})
	b := startBrowser(t, server.url())
	b.open("/topics/t/schema")
	b.see("main", "accepts any value")
	b.click("main button", "Set schema")
	b.enter("schema", schema)
	b.click("dialog button", "Check")
	b.see("dialog .note", "1 failed")
	b.see("dialog td", "required")
	b.click("dialog button", "Set")
	b.see("main h2", "Version 1")
	b.see("main pre", `"title": "<b>x</b>"`)
	b.see("main pre", "9007199254740993")
	b.screenshot("schema")
	s, err := server.DescribeSchema(t.Context(), "t", 0)
	require.NoError(t, err)
	require.Equal(t, schema, string(s.Document))

	b.click("main button", "Remove schema")
	b.click("dialog button", "Remove")
	b.see("main", "accepts any value")
	_, err = server.DescribeSchema(t.Context(), "t", 0)
	require.ErrorIs(t, err, protocol.UnknownSchema)
}

func TestInMemoryNotice(t *testing.T) {
	server := startBroker(t, t.TempDir(), []string{"--in-memory", "8MiB"})
	b := startBrowser(t, server.url())
	b.open("/")
	b.see("main .note", "nothing survives a restart")
}
