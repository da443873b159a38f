package sqs_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestMessageOfAnotherProducerIsAJob(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.create("jobs", nil)
		p := must(c.NewProducer())
		must(p.Send(t.Context(), client.Message{Topic: "jobs", Key: []byte("k"), Value: []byte{0xFF}}))
		m := e.one(q)
		require.Equal(t, []string{"/w==", "base64", "k"}, []string{*m.Body, *m.MessageAttributes["millrace.encoding"].StringValue, m.Attributes["MessageGroupId"]})
		require.Empty(t, e.hide(q, m, 0))
		require.Equal(t, m.MessageId, e.one(q).MessageId)
	})
}

func TestQueueIsAnOrdinaryTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, b := t.Context(), testenv.Start(t)
		config, native := upstream.Config{Addr: b.Addr(), Dial: b.Dial}, b.Client()
		e := serve(t, config, nil)
		q := e.create("jobs", nil)
		l, gateway := must(memnet.Listen("127.0.0.1:0")), must(kafka.New(kafka.Config{Broker: upstream.New(config)}))
		go func() { _ = gateway.Serve(l) }()
		defer func() { require.NoError(t, gateway.Shutdown(context.Background())) }()
		k := must(kgo.NewClient(kgo.SeedBrokers(l.Addr().String()), kgo.Dialer(memnet.Dial), kgo.ConsumeTopics("jobs")))
		defer k.Close()

		job := func(from string) {
			m := e.one(q)
			require.Equal(t, []string{from, "k"}, []string{*m.Body, m.Attributes["MessageGroupId"]})
			require.Equal(t, "v", *m.MessageAttributes["h"].StringValue)
			if from != "cron" { // which adds headers of its own
				require.Len(t, m.MessageAttributes, 1)
			}
			require.Empty(t, e.delete(q, m))
		}
		key, headers := []byte("k"), []client.Header{{Name: "h", Value: []byte("v")}}
		require.NoError(t, k.ProduceSync(ctx, &kgo.Record{Topic: "jobs", Key: key, Value: []byte("kafka"), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("v")}}}).FirstErr())
		job("kafka")
		must(must(native.NewProducer()).Send(ctx, client.Message{Topic: "jobs", Key: key, Value: []byte("go"), Headers: headers}))
		job("go")
		must(native.PutCron(ctx, client.Cron{Topic: "jobs", Name: "c", Every: 10 * time.Second, Key: key, Value: []byte("cron"), Headers: headers}))
		job("cron")
		require.NoError(t, native.DeleteCron(ctx, "jobs", "c"))

		must(e.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("sqs"), MessageGroupId: new("k"),
			MessageAttributes: map[string]types.MessageAttributeValue{"h": {DataType: new("String"), StringValue: new("v")}}}))
		var fetched []*kgo.Record
		for len(fetched) < 4 {
			fetches := k.PollFetches(ctx)
			require.NoError(t, fetches.Err())
			fetched = append(fetched, fetches.Records()...)
		}
		require.Equal(t, "k sqs", fmt.Sprintf("%s %s", fetched[3].Key, fetched[3].Value))
		require.Contains(t, fetched[3].Headers, kgo.RecordHeader{Key: "h", Value: []byte("v")})

		working, stop := context.WithCancel(ctx)
		defer stop()
		var got string
		require.NoError(t, must(native.Queue("jobs", "sqs")).Work(working, 1, func(_ context.Context, d *client.Delivery) error {
			h, _ := d.Headers.Get("h")
			got = fmt.Sprintf("%s %s %s", d.Key, d.Value, h)
			stop()
			return nil
		}))
		require.Equal(t, "k sqs v", got)
		require.Equal(t, "0 0 0", e.counts(q))
	})
}

func TestDeleteQueueSparesTheMessagesOfOtherReaders(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx, q := t.Context(), e.create("jobs", nil)
		e.create("later", nil)
		remove := func() error {
			_, err := e.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q})
			return err
		}
		must(c.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "audit"}, false))
		require.ErrorContains(t, remove(), `the queue "audit"`)
		require.NoError(t, c.DeleteSubscription(ctx, "jobs", "audit"))

		require.NoError(t, c.CommitGroup(ctx, "elsewhere", "later", map[uint32]uint64{0: 0}))
		require.NoError(t, c.CommitGroup(ctx, "readers", "jobs", map[uint32]uint64{0: 0}))
		require.ErrorContains(t, remove(), `the consumer group "readers"`)
		must(c.DeleteGroup(ctx, "readers"))
		require.NoError(t, remove())
	})
}

func TestSchemaRefusesOnlyTheEntriesThatViolateIt(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.create("jobs", nil)
		_, _, err := c.SetSchema(t.Context(), "jobs", []byte(`{"type":"object","required":["id"]}`), client.SchemaEnforce)
		require.NoError(t, err)
		_, err = e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("{}")})
		require.ErrorAs(t, err, new(*types.InvalidMessageContents))

		out := must(e.SendMessageBatch(t.Context(), &sdk.SendMessageBatchInput{QueueUrl: q, Entries: []types.SendMessageBatchRequestEntry{
			{Id: new("a"), MessageBody: new(`{"id":1}`)}, {Id: new("bad"), MessageBody: new("{}")}, {Id: new("b"), MessageBody: new(`{"id":2}`), DelaySeconds: 5}}}))
		require.Len(t, out.Failed, 1)
		require.Equal(t, []any{"bad", "InvalidMessageContents", true}, []any{*out.Failed[0].Id, *out.Failed[0].Code, out.Failed[0].SenderFault})
		require.Equal(t, "1 0 1", e.counts(q))
		require.EqualValues(t, 2, must(c.DescribeSchema(t.Context(), "jobs", 0)).Violations, "a refused value is sent once")
	})
}

func TestRetentionIsNotShortenedForOtherReaders(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		const refused = "AWS.SimpleQueueService.UnsupportedOperation"
		ctx := t.Context()
		must(c.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "audit"}, false))
		before := must(c.DescribeTopic(ctx, "jobs")).Settings
		require.Equal(t, refused, errorCode(e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("jobs"), Attributes: map[string]string{"MessageRetentionPeriod": "60"}})))
		q := e.create("jobs", nil)
		require.Equal(t, refused, e.set(q, "MessageRetentionPeriod", "60"))
		require.Equal(t, before, must(c.DescribeTopic(ctx, "jobs")).Settings)

		require.NoError(t, c.DeleteSubscription(ctx, "jobs", "audit"))
		require.Equal(t, refused, e.set(q, "MessageRetentionPeriod", "120"), "the log may be kept for replay")

		q = e.create("own", nil)
		require.Empty(t, e.set(q, "MessageRetentionPeriod", "120"))
		require.NoError(t, c.CommitGroup(ctx, "readers", "own", map[uint32]uint64{0: 0}))
		require.Equal(t, refused, e.set(q, "MessageRetentionPeriod", "60"))
	})
}

func TestTTLIsNotRaisedForOtherQueues(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		const refused = "AWS.SimpleQueueService.UnsupportedOperation"
		ctx := t.Context()
		before := must(c.CreateTopic(ctx, "codes", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 300_000}}, false)).Settings
		must(c.CreateSubscription(ctx, "codes", protocol.SubscriptionSpec{Name: "sms"}, false))
		_, err := e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("codes"), Attributes: map[string]string{"MessageRetentionPeriod": "345600"}})
		require.ErrorContains(t, err, `the queue "sms", whose messages would outlive their ttl`)
		require.Equal(t, refused, e.set(e.create("codes", nil), "MessageRetentionPeriod", "600"))
		require.Equal(t, before, must(c.DescribeTopic(ctx, "codes")).Settings)

		own := e.create("own", nil)
		require.Empty(t, e.set(own, "MessageRetentionPeriod", "400000"))
		must(c.CreateSubscription(ctx, "own", protocol.SubscriptionSpec{Name: "audit"}, false))
		require.Empty(t, e.set(own, "MessageRetentionPeriod", "500000"), "the period is no limit of the other queue")
	})
}

func TestSharedTopicTakesAnUnchangedOrLongerRetention(t *testing.T) {
	const day = 24 * 3600
	for _, test := range []struct{ ttl, retention, period, wantTTL, wantRetention uint64 }{ // seconds
		{0, 7 * day, 7 * day, 0, 7 * day},
		{0, 7 * day, 8 * day, 0, 8 * day},
		{0, 0, 14 * day, 0, 0},
		{60, 7 * day, 60, 60, 7 * day},
		{120, 60, 120, 120, 120},
	} {
		standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
			ctx, period := t.Context(), fmt.Sprint(test.period)
			must(c.CreateTopic(ctx, "jobs", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: test.ttl * 1000}, {ID: protocol.SettingRetention, Value: test.retention * 1000}}, false))
			must(c.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "audit"}, false))
			q := e.create("jobs", map[string]string{"MessageRetentionPeriod": period})
			require.Empty(t, e.set(q, "MessageRetentionPeriod", period))
			require.Equal(t, period, e.attributes(q)["MessageRetentionPeriod"])
			settings := must(c.DescribeTopic(ctx, "jobs")).Settings
			require.Subset(t, settings, protocol.TopicSettings{{ID: protocol.SettingTTL, Value: test.wantTTL * 1000}, {ID: protocol.SettingRetention, Value: test.wantRetention * 1000}})
			require.NotEmpty(t, e.set(q, "MessageRetentionPeriod", fmt.Sprint(test.period-1)))
		})
	}
}

func TestRetentionPeriodEndsOnlyTheMessagesOfTheSQSQueue(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx := t.Context()
		for _, name := range []string{"released", "prolonged"} { // as release 0.10.0 creates them
			must(c.CreateTopic(ctx, name, protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 60_000},
				{ID: protocol.SettingRetention, Value: 60_000}, {ID: protocol.SettingMaxMessageBytes, Value: 1<<20 + 128<<10}}, false))
		}
		queues := map[string]*string{}
		for _, name := range []string{"new", "released", "prolonged"} {
			queues[name] = e.create(name, map[string]string{"MessageRetentionPeriod": "60"})
			must(c.CreateSubscription(ctx, name, protocol.SubscriptionSpec{Name: "billing"}, false))
			e.send(queues[name], "order")
		}
		require.Empty(t, e.set(queues["prolonged"], "MessageRetentionPeriod", "120"))
		must(c.CreateTopic(ctx, "longer", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 120_000},
			{ID: protocol.SettingRetention, Value: 120_000}, {ID: protocol.SettingMaxMessageBytes, Value: 1<<20 + 128<<10}}, false))
		_, err := e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("longer"), Attributes: map[string]string{"MessageRetentionPeriod": "60"}})
		require.ErrorContains(t, err, "retention=60s ttl=0")
		testenv.Sleep(61 * time.Second)
		require.Empty(t, e.receive(queues["new"], 0))
		require.Empty(t, e.receive(queues["released"], 0))
		require.Equal(t, "1 0 0", e.counts(queues["prolonged"]))
		testenv.Sleep(5 * time.Minute)
		must(c.AlterTopic(ctx, "released", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 90_000}}))
		for name, q := range queues {
			require.Empty(t, e.receive(q, 0), name)
			require.EqualValues(t, 1, must(c.DescribeSubscription(ctx, name, "billing")).Counts.Ready, name)
		}
	})
}

func TestWaitingReceiveFindsAnAddedPartition(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q, received := e.create("jobs", nil), make(chan []types.Message)
		go func() { received <- e.receive(q, 20) }()
		testenv.Sleep(5 * time.Second)
		must(c.AlterTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}))
		must(must(c.NewProducer()).Send(t.Context(), client.Message{Topic: "jobs", Partition: client.Partition(2)}))
		list := <-received
		require.Len(t, list, 1)
		require.Equal(t, new(""), list[0].Body, "a message without a value")
	})
}

func TestCreateQueueKeepsAnUnlimitedRetention(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		before := must(c.CreateTopic(t.Context(), "events", protocol.TopicSettings{{ID: protocol.SettingRetention}}, false)).Settings
		_, err := e.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("events"), Attributes: map[string]string{"MessageRetentionPeriod": "345600"}})
		require.ErrorContains(t, err, "does not shorten")
		e.create("events", map[string]string{"MessageRetentionPeriod": "1209600"})
		require.Equal(t, before, must(c.DescribeTopic(t.Context(), "events")).Settings)
	})
}

func TestPurgeQueueSparesTheDelayedMessagesOfOtherReaders(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx := t.Context()
		must(c.CreateTopic(ctx, "log", nil, false))
		queues := []*string{e.create("jobs", nil), e.create("log", nil)}
		must(c.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "billing"}, false))
		for _, q := range queues {
			must(e.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("a"), DelaySeconds: 10}))
			_, err := e.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: q})
			require.ErrorContains(t, err, "would lose the delayed messages")
			testenv.Sleep(11 * time.Second)
			must(e.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: q}))
			require.Equal(t, "0 0 0", e.counts(q))
		}
		require.EqualValues(t, 1, must(c.DescribeSubscription(ctx, "jobs", "billing")).Counts.Ready)
	})
}

func TestLogOutlivesItsQueueAndIsNotDeliveredAgain(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx := t.Context()
		must(must(c.NewProducer()).Send(ctx, client.Message{Topic: "log", Value: []byte("old")}))
		q := e.create("log", nil)
		require.Equal(t, []string{"old"}, e.drain(q))
		_, err := e.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q})
		require.ErrorContains(t, err, "set up outside SQS")

		e.send(e.create("own", nil), "old")
		for _, name := range []string{"log", "own"} {
			require.NoError(t, c.DeleteSubscription(ctx, name, "sqs"))
			q := e.create(name, nil)
			e.send(q, "new")
			require.Equal(t, []string{"new"}, e.drain(q))
		}
	})
}

func TestSearchFindsAMessageID(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.create("jobs", nil)
		e.send(q, "a")
		matches, _, err := jobs.Search(t.Context(), c, "jobs", 0, e.send(q, "b"), jobs.DefaultDepth)
		require.NoError(t, err)
		require.Len(t, matches, 1)
		require.EqualValues(t, 1, matches[0].Offset)
	})
}
