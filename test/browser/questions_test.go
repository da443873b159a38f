package browser

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func succeed(*client.Delivery) error { return nil }

func publishEmpty(t *testing.T, c *client.Client, n int) {
	publish(t, c, slices.Repeat([]client.Message{{Topic: "t"}}, n)...)
}

func TestAnActionThatHasOutgrownItsDialogAsksAgain(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t", client.TopicPartitions(1))
	publishEmpty(t, server.Client, 1)
	work(t, server.Client, "t", "q", 1, succeed)
	seek := func(to protocol.Position) {
		_, err := server.SeekGroup(t.Context(), "g", "t", []protocol.OffsetsItem{{Position: to}}, false)
		require.NoError(t, err)
	}
	seek(protocol.At(1))
	b := startBrowser(t, server.url())
	confirmTwice := func(button, question string) {
		b.click("dialog button", button)
		b.see("dialog [role=alert]", "Nothing was done yet")
		b.see("dialog p", question)
		b.click("dialog button", button)
	}

	b.open("/topics/t/queues/q")
	b.click("main button", "Rewind")
	b.enter("to", "start")
	b.click("dialog button", "Preview")
	b.see("dialog p", "at most 1 finished message")
	publishEmpty(t, server.Client, 2)
	work(t, server.Client, "t", "q", 2, succeed)
	b.enter("name", "q")
	confirmTwice("Rewind", "at most 3 finished messages")
	b.see("#notices", "Replaying at most 3 messages")

	b.click(".heading button", "Delete")
	b.see("dialog p", "with 3 unsettled messages")
	publishEmpty(t, server.Client, 2)
	confirmTwice("Delete", "with 5 unsettled messages")
	b.see("#notices", "The queue q is deleted")

	b.open("/groups/g")
	b.click("main button", "Seek")
	b.enter("to", "start")
	b.click("dialog button", "Preview")
	b.see("dialog p", "at most 1 message of t again")
	seek(protocol.At(4))
	confirmTwice("Seek", "at most 4 messages of t again")
	b.see("#notices", "Moved the offsets")

	b.open("/topics/t")
	b.click(".heading button", "Delete")
	b.see("dialog p", "at most 5 messages")
	b.enter("name", "t")
	publishEmpty(t, server.Client, 1)
	confirmTwice("Delete", "at most 6 messages")
	b.see("main", "There are no topics yet")
}

func TestSendingAgainToAMissingTopicAsksFirst(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publishEmpty(t, server.Client, 1)
	b := startBrowser(t, server.url())
	b.open("/topics/t")
	b.click("button.toggle", "")
	b.click("main button", "Send again")
	b.enter("topic", "typo")
	b.click("dialog button", "Send")
	b.see("dialog p", "Publishing creates it")
	b.click("dialog button", "Cancel")
	b.see("dialog [role=alert]", "Nothing was published")
	_, err := server.DescribeTopic(t.Context(), "typo")
	require.ErrorIs(t, err, protocol.UnknownTopic)

	b.click("dialog button", "Send")
	b.click("dialog button", "Create and publish")
	b.see("#notices", "Published as typo/")
}

func TestTheSchemaEditorKeepsItsTextAfterACheck(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t")
	b := startBrowser(t, server.url())
	b.open("/topics/t/schema")
	b.click("main button", "Set schema")
	b.enter("schema", `{"type": "number"}`)
	b.enter("mode", "warn")
	b.click("dialog button", "Check")
	b.click("dialog button", "Back")
	require.JSONEq(t, `["{\"type\": \"number\"}", "warn"]`,
		string(b.until(`find('textarea', '') && [find('textarea', '').value, find('select', '').value]`)))
}

func TestADelayedJobIsCancelledOnlyInItsQueue(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t", client.TopicPartitions(1))
	for _, name := range []string{"mailer", "audit"} {
		_, err := server.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: name, From: protocol.Start}, false)
		require.NoError(t, err)
	}
	publishEmpty(t, server.Client, 1)
	work(t, server.Client, "t", "mailer", 1, func(d *client.Delivery) error {
		return d.Then(t.Context(), client.Message{Value: []byte("follow-up"), Delay: time.Hour})
	})
	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("reminder"), Delay: 2 * time.Hour})
	b := startBrowser(t, server.url())

	b.open("/topics/t/queues/audit/delayed")
	b.see("td", "reminder")
	b.seeNo("td", "follow-up")
	b.click("td button", "Cancel")
	b.see("dialog dd", "reminder")
	b.click("dialog button", "Cancel the job")
	b.see("#notices", "cancelled in audit")
	b.see("main", "No message is waiting")

	b.open("/topics/t/queues/mailer/flows")
	b.click("td a", "t/0#")
	b.click("main button", "Cancel job")
	b.click("dialog button", "Cancel job")
	b.see("#notices", "The job is cancelled")
	b.open("/topics/t/queues/mailer/delayed")
	b.see("td", "reminder")
	b.seeNo("td", "follow-up")

	b.open("/topics/t/delayed")
	b.click("tr:last-child td button", "Cancel for all")
	b.see("dialog p", "to any of the topic's queues")
	b.click("dialog button", "Cancel the message")
	b.seeNo("td", "reminder")
}

func TestDeletingATopicAsksAboutItsDeadLetters(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publishEmpty(t, server.Client, 1)
	work(t, server.Client, "t", "q", 1, func(*client.Delivery) error { return client.Dead(errors.New("bug")) })

	b := startBrowser(t, server.url())
	b.open("/topics")
	b.see("main", "t.dlq")
	b.open("/topics/t")
	b.click(".heading button", "Delete")
	b.see("dialog select", "Delete the topic t.dlq and 1 waiting dead letter")
	b.enter("name", "t")
	b.enter("letters", "delete")
	b.click("dialog button", "Delete")
	b.see("main", "There are no topics yet")
}
