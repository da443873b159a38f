package browser

import (
	"testing"

	"github.com/millrace-mq/millrace/client"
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
