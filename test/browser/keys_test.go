package browser

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTopicNamesItsBusiestKeys(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	c := server.Client
	ensureTopic(t, c, "usage", client.TopicPartitions(1))
	for _, key := range [][]byte{[]byte("<b>acme</b>"), []byte("<b>acme</b>"), {0xff}, nil} {
		publish(t, c, client.Message{Topic: "usage", Key: key, Value: []byte("x")})
	}

	b := startBrowser(t, server.url())
	b.open("/topics/usage")
	b.click("main a", "Keys")
	b.see("main tr", "<b>acme</b>0250.0%")
	b.see("main tr", "binary ff0125.0%")
	b.see("main tr", "no key–125.0%")
	b.screenshot("keys")

	publish(t, c, client.Message{Topic: "usage", Value: []byte("x")})
	b.click("main button", "Count again")
	b.see("main", "The latest 5 messages")
}

func TestJobsOfOtherKeysAreFoundBehindAFlood(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	c := server.Client
	ensureTopic(t, c, "t", client.TopicPartitions(1))
	_, err := c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, true)
	require.NoError(t, err)
	for _, key := range append(slices.Repeat([]string{"flood"}, 60), "quiet") {
		publish(t, c, client.Message{Topic: "t", Key: []byte(key), Value: []byte("x")})
	}

	b := startBrowser(t, server.url())
	b.open("/topics/t/queues/q")
	b.see("main p", "50 jobs on this page have the key flood")
	b.click("main a", "Show the other keys")
	b.see("main tr", "quiet")
	b.click("main a", "Show all keys")
	b.see("main tr", "flood")
}
