package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func TestShortPagesReturnEveryKindOfFrame(t *testing.T) {
	const messages = 600
	var values []string
	for i := range messages {
		values = append(values, fmt.Sprintf("%0100d", i))
	}
	// objects returns a JSON object for each value. In fields, %[1]d stands for the value's number.
	objects := func(fields string) (list []string) {
		for i, value := range values {
			list = append(list, fmt.Sprintf(`{`+fields+`,"value":%[2]q}`, i, value))
		}
		return list
	}
	batch := func(fields string) func(*api) {
		return func(a *api) { a.lines().ok(postMessages, objects(fields)...) }
	}
	transaction := func(a *api) {
		a.ok("POST /v1/transactions", `{"messages":[`+strings.Join(objects(`"topic":"t"`), ",")+`]}`)
	}
	compacted := func(a *api) {
		superseded := objects(`"key":"%[1]d"`)[:messages/2]
		a.lines().ok(postMessages, append(superseded, objects(`"key":"%[1]d"`)...)...)
		a.ok("POST /v1/topics/t/compact", `{"wait":true}`).has("partitions.*.messages_removed", fmt.Sprint(messages/2))
	}
	kafka := func(codec kafkabatch.Codec) func(*api) {
		return func(a *api) {
			frame := wiretest.KafkaFrame(codec, wiretest.KafkaValues(values...)...)
			run, err := protocol.CheckKafkaRun(frame, protocol.DefaultMessageBytes)
			require.NoError(a.t, err)
			topic, err := a.broker.Broker.Create("t", nil)
			require.NoError(a.t, err)
			require.NoError(a.t, topic.Partitions()[0].Core.AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err)
			a.ok(postMessages, "last") // its flush makes the frame visible
		}
	}
	// steps stores the values as the successors of a job, which are meant for its queue.
	steps := func(a *api) {
		successors := `"then":[` + strings.Join(objects(`"key":"k"`), ",") + `]`
		a.ok("POST"+q+"/ack", a.startFlow("").receipts(successors))
	}
	for name, c := range map[string]struct {
		settings []string // nil = store creates the topic
		store    func(*api)
		query    string
		want     []string
	}{
		"transaction":            {nil, transaction, "", values},
		"compressed transaction": {[]string{`"compress":true`}, transaction, "", values},
		"IDs":                    {nil, batch(`"id":"id%[1]d"`), "", values},
		"headers":                {nil, batch(`"headers":{"h":"%[1]d"}`), "", values},
		"compressed":             {[]string{`"compress":true`}, batch(`"key":"k"`), "", values},
		"LZ4":                    {[]string{`"compression":"lz4"`}, batch(`"key":"k"`), "", values},
		"compacted":              {[]string{`"cleanup":"compact"`}, compacted, "", values},
		"Kafka":                  {nil, kafka(kafkabatch.None), "&to=600", values},
		"Kafka with gzip":        {nil, kafka(kafkabatch.Gzip), "&to=600", values},
		"steps":                  {[]string{}, steps, "&include_queue_only=true&from=1", values},
		"hidden steps":           {[]string{}, steps, "", []string{"first"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				if c.settings != nil {
					a.topic("t", 1, c.settings...)
				}
				c.store(a)
				for _, limit := range []int{7, 250} {
					got, _ := a.readAll(fmt.Sprint(getMessages, "?limit=", limit, c.query))
					require.Equal(t, c.want, got, "limit %d", limit)
				}
			})
		})
	}
}
