package browser

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestSchemaTab(t *testing.T) {
	const schema = `{"format":"email","title":"<b>x</b>","required":["id"],"maximum":9007199254740993}`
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
	b.see("dialog .note", "format is not enforced")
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

func TestRedriveDialogShowsRefusedLetters(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t", client.TopicPartitions(1))
	for _, value := range []string{`{}`, `{"<b>id":1}`, `{}`} {
		publish(t, server.Client, client.Message{Topic: "t", Value: []byte(value)})
	}
	work(t, server.Client, "t", "q", 3, func(*client.Delivery) error { return client.Dead(errors.New("no")) })
	b := startBrowser(t, server.url())
	b.open("/topics/t/schema")
	b.click("main button", "Set schema")
	b.enter("schema", `{"required":["<b>id"]}`)
	b.click("dialog button", "Check")
	b.see("dialog .note", "2 failed")
	b.click("dialog button", "Set")
	b.see("main h2", "Version 1")

	b.open("/topics/t/dead-letters")
	b.see("h2", "3 dead letters")
	b.click("main button", "Redrive all")
	b.see("dialog .note.warn", "1 dead letter of t will return")
	b.see("dialog .note.bad", "2 dead letters cannot be redriven")
	b.see("dialog pre", "<b>id")
	b.screenshot("redrive-refused")
	b.click("dialog button", "Redrive")
	b.see("#notices", "Redrove 1 dead letter.")

	b.see("h2", "2 dead letters")
	b.click("main button", "Drop all")
	b.see("dialog .note", "2 dead letters of t will be discarded")
	b.seeNo("dialog .note", "cannot")
}

func TestARedriveSaysThatANewFilterExcludesALetter(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t", client.TopicPartitions(1))
	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("job")})
	work(t, server.Client, "t", "q", 1, func(*client.Delivery) error { return client.Dead(errors.New("no")) })
	b := startBrowser(t, server.url())
	b.open("/topics/t/dead-letters")
	b.see("h2", "1 dead letter")
	_, err := server.Client.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=other"})
	require.NoError(t, err)
	b.click("main button", "Redrive all")
	b.see("#notices", "the filter of queue q of t excludes this job")
}

func TestInMemoryNotice(t *testing.T) {
	server := startBroker(t, t.TempDir(), []string{"--in-memory", "8MiB"})
	b := startBrowser(t, server.url())
	b.open("/")
	b.see("main .note", "nothing survives a restart")
}
