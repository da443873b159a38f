package browser

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func TestPagesAndDialogsSayWhatTheyCover(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	fillBilling(t, server.Client)
	b := startBrowser(t, server.url())
	for _, step := range []struct {
		name string
		run  func(*testing.T, *browser, *client.Client)
	}{
		{"dropped letters", droppedLetters}, {"search of letters", searchOfLetters}, {"subjects", dialogSubjects},
		{"order of matches", orderOfMatches}, {"aborted messages", abortedMessages},
	} {
		t.Run(step.name, func(sub *testing.T) { b.t = sub; step.run(sub, b, server.Client) })
	}
}

func droppedLetters(_ *testing.T, b *browser, _ *client.Client) {
	b.open(billingPage + "/dead-letters")
	b.click("td a", "upstream said 503")
	b.click("main button", "Drop all")
	b.see("dialog p", "6 dead letters")
	b.see("dialog .facts", "Errorany")
	b.see("dialog .facts", "Queue"+billingQueue)
	b.click("dialog button", "Cancel")

	b.click("tr:has([aria-current]) button", "Drop")
	b.see("dialog p", "3 dead letters")
	b.see("dialog .facts", "upstream said 503")
	b.click("dialog button", "Cancel")
}

func searchOfLetters(_ *testing.T, b *browser, _ *client.Client) {
	b.open(billingPage + "/dead-letters")
	b.click("td a", "upstream said 503")
	b.enter("substring", "said 404")
	b.click("main button", "Search")
	b.see("h2", "3 matching dead letters")
	b.see("tr:has(.toggle)", "upstream said 404")
	b.click("main button", "Drop all matches")
	b.see("dialog .facts", "Containssaid 404")
	b.click("dialog button", "Cancel")
}

func dialogSubjects(_ *testing.T, b *browser, _ *client.Client) {
	b.open(billingPage + "/job?address=0@2")
	b.click("main button", "Cancel job")
	b.see("dialog h2", billingTopic+"/0@2")
	b.open("/schedules")
	b.click("td button", "Edit")
	b.see("dialog h2", "monthly-invoice-run")
	b.click("dialog button", "Cancel")
}

func orderOfMatches(_ *testing.T, b *browser, _ *client.Client) {
	b.open("/topics/" + billingTopic + "?contains=in_71")
	b.see("h2", "15 messages, oldest first")
	b.see("tr:first-child", "in_7100")
}

func abortedMessages(t *testing.T, b *browser, c *client.Client) {
	ensureTopic(t, c, "aborted", client.TopicPartitions(1))
	p, err := c.NewTransactionalProducer(t.Context(), "writer")
	require.NoError(t, err)
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: "aborted", Value: []byte("never read")})
	require.NoError(t, err)
	require.NoError(t, tx.Abort(t.Context()))

	b.open("/topics/aborted")
	b.see("main", "There are no messages.")
	b.see(".tiles", "Messages, at most1")
	for _, page := range []string{"/topics", "/topics/aborted/partitions"} {
		b.open(page)
		b.see("th", "Messages, at most")
	}
}
