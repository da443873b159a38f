package sqs_test

import (
	"encoding/xml"
	"fmt"
	"strings"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestMessageKeepsItsIDAndAttributesThroughDelayAndDeadLettering(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead := e.create("dead", nil)
		q := e.create("jobs", map[string]string{"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:000000000000:dead","maxReceiveCount":"2"}`})
		attributes := map[string]types.MessageAttributeValue{"s": {DataType: new("String"), StringValue: new("é")},
			"n": {DataType: new("Number.int"), StringValue: new("7")}, "b": {DataType: new("Binary"), BinaryValue: []byte{0, 255}}}
		sent := must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("<😀>\r\n"), DelaySeconds: 10, MessageAttributes: attributes}))
		at := fmt.Sprint(time.Now().UnixMilli())
		require.Equal(t, "0 0 1", e.counts(q))
		require.Empty(t, e.receive(q, 9))
		for i, from := range []*string{q, q, dead} {
			m := e.one(from)
			require.Equal(t, []any{sent.MessageId, "<😀>\r\n", attributes, sent.MD5OfMessageAttributes}, []any{m.MessageId, *m.Body, m.MessageAttributes, m.MD5OfMessageAttributes})
			require.Equal(t, []string{at, fmt.Sprint(i + 1)}, []string{m.Attributes["SentTimestamp"], m.Attributes["ApproximateReceiveCount"]})
			require.Empty(t, e.hide(from, m, 0))
		}
		require.Equal(t, []string{*q}, must(e.ListDeadLetterSourceQueues(t.Context(), &sdk.ListDeadLetterSourceQueuesInput{QueueUrl: dead})).QueueUrls)
	})
}

func TestVisibilityIsPerMessageAndALateDeleteCounts(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", nil)
		out := must(e.SendMessageBatch(t.Context(), &sdk.SendMessageBatchInput{QueueUrl: q, Entries: []types.SendMessageBatchRequestEntry{
			{Id: new("a"), MessageBody: new("a")}, {Id: new("bad"), MessageBody: new("\x00")}, {Id: new("b"), MessageBody: new("b")}}}))
		require.Len(t, out.Successful, 2)
		require.Equal(t, "InvalidMessageContents", *out.Failed[0].Code)
		list := e.receive(q, 0)
		require.Empty(t, e.hide(q, list[0], 600))
		testenv.Sleep(time.Minute)
		require.Equal(t, "1 1 0", e.counts(q))
		deleted := must(e.DeleteMessageBatch(t.Context(), &sdk.DeleteMessageBatchInput{QueueUrl: q, Entries: []types.DeleteMessageBatchRequestEntry{
			{Id: new("a"), ReceiptHandle: list[0].ReceiptHandle}, {Id: new("b"), ReceiptHandle: list[1].ReceiptHandle}, {Id: new("c"), ReceiptHandle: new("x")}}}))
		require.Equal(t, "ReceiptHandleIsInvalid", *deleted.Failed[0].Code)
		require.Equal(t, "0 0 0", e.counts(q))
	})
}

func TestFIFOQueueDeduplicatesAndKeepsOrder(t *testing.T) {
	for _, delay := range []string{"0", "5"} {
		standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
			q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true", "DelaySeconds": delay})
			var entries []types.SendMessageBatchRequestEntry
			for i, body := range strings.Split("abacdefgh", "") {
				entries = append(entries, types.SendMessageBatchRequestEntry{Id: new(fmt.Sprint(i)), MessageBody: &body, MessageGroupId: new("g")})
			}
			require.Empty(t, must(e.SendMessageBatch(t.Context(), &sdk.SendMessageBatchInput{QueueUrl: q, Entries: entries})).Failed)
			require.Equal(t, strings.Split("abcdefgh", ""), e.drain(q))
			require.Equal(t, "0 0 0", e.counts(q))
		})
	}
}

func TestQueueAdministration(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		ctx, q := t.Context(), e.create("jobs", map[string]string{"VisibilityTimeout": "5"})
		require.Equal(t, q, e.create("jobs", map[string]string{"VisibilityTimeout": "5"}))
		require.Equal(t, "QueueAlreadyExists", errorCode(e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("jobs"), Attributes: map[string]string{"DelaySeconds": "6"}})))
		require.Equal(t, "InvalidParameterValue", errorCode(e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("")})))
		other := e.create("other", nil)
		page := must(e.ListQueues(ctx, &sdk.ListQueuesInput{MaxResults: new(int32(1))}))
		require.Equal(t, []string{*q, *other}, append(page.QueueUrls, must(e.ListQueues(ctx, &sdk.ListQueuesInput{NextToken: page.NextToken})).QueueUrls...))
		must(e.TagQueue(ctx, &sdk.TagQueueInput{QueueUrl: q, Tags: map[string]string{"a": "1", "b": "2"}}))
		must(e.UntagQueue(ctx, &sdk.UntagQueueInput{QueueUrl: q, TagKeys: []string{"a"}}))
		require.Equal(t, map[string]string{"b": "2"}, must(e.ListQueueTags(ctx, &sdk.ListQueueTagsInput{QueueUrl: q})).Tags)

		e.send(q, strings.Repeat("<", 1<<20))
		old := e.one(q)
		must(e.SetQueueAttributes(ctx, &sdk.SetQueueAttributesInput{QueueUrl: q, Attributes: map[string]string{"DelaySeconds": "60", "MessageRetentionPeriod": "600"}}))
		e.send(q, "later")
		require.Equal(t, "0 1 1", e.counts(q))
		must(e.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: q}))
		require.Equal(t, "0 0 0", e.counts(q))

		must(e.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q}))
		_, err := e.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("x")})
		require.ErrorAs(t, err, new(*types.QueueDoesNotExist))
		require.Equal(t, "AWS.SimpleQueueService.NonExistentQueue", e.delete(q, types.Message{ReceiptHandle: new("x")}))
		e.send(e.create("jobs", nil), "new")
		require.Empty(t, e.delete(q, old))
		require.Equal(t, "new", *e.one(q).Body, "a receipt of the deleted queue must not delete it")
	})
}

func TestQueryProtocol(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		const path = "/000000000000/jobs"
		require.Contains(t, e.post("/", "Action=CreateQueue&QueueName=jobs&Tag.1.Key=a&Tag.1.Value=b"), "<QueueUrl>"+e.url+path+"</QueueUrl>")
		require.Contains(t, e.post(path, "Action=ListQueueTags"), "<Tag><Key>a</Key><Value>b</Value></Tag>")
		sent := e.post(path, "Action=SendMessage&MessageBody=%3Ca%0D&MessageAttribute.1.Name=attribName1&MessageAttribute.1.Value.DataType=String&MessageAttribute.1.Value.StringValue=attribValue+1")
		require.Contains(t, sent, "<MD5OfMessageAttributes>19e27d4e946b072f3f58da80d94fd778<")
		var got struct {
			Body    string `xml:"ReceiveMessageResult>Message>Body"`
			Receipt string `xml:"ReceiveMessageResult>Message>ReceiptHandle"`
			Value   string `xml:"ReceiveMessageResult>Message>MessageAttribute>Value>StringValue"`
		}
		require.NoError(t, xml.Unmarshal([]byte(e.post(path, "Action=ReceiveMessage&MessageAttributeName.1=All")), &got))
		require.Equal(t, []string{"<a\r", "attribValue 1"}, []string{got.Body, got.Value})
		require.Contains(t, e.post(path, "Action=DeleteMessageBatch&DeleteMessageBatchRequestEntry.1.Id=x&DeleteMessageBatchRequestEntry.1.ReceiptHandle="+got.Receipt),
			"<DeleteMessageBatchResultEntry><Id>x</Id>")
		require.Equal(t, "0 0 0", e.counts(new(path)))
		require.Contains(t, e.post(path, "Action=PurgeQueue", "Origin", "http://localhost:1"), "<Code>AccessDenied<")
		require.Contains(t, e.post(path, strings.Repeat("a", 8<<20+1), "Expect", "100-continue"), "<Code>InvalidParameterValue<")
		require.Contains(t, e.post(path, `{"MessageBody":"\ud800"}`, "X-Amz-Target", "AmazonSQS.SendMessage"), "#InvalidMessageContents")
		send := func(body string) string { return e.post(path, body, "X-Amz-Target", "AmazonSQS.SendMessage") }
		require.Contains(t, send("{\"MessageBody\":\"\xff\"}"), "#InvalidMessageContents")
		require.Contains(t, send(`{"MessageBody":"a",}`), "#InvalidParameterValue")
		withValues := func(n int) string { return `{"MessageBody":"a","Unused":[0` + strings.Repeat(",0", n-3) + `]}` }
		require.Contains(t, send(withValues(2001)), "more than 2000 values")
		require.NotContains(t, send(withValues(2000)), "more than 2000 values")
	})
}

func redriveTo(queue string, receives int) string {
	return fmt.Sprintf(`{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:000000000000:%s","maxReceiveCount":%d}`, queue, receives)
}

func TestMessageKeepsItsAttributesAndReceiveCountThroughTwoDeadLetterQueues(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead := e.create("dead", nil)
		slow := e.create("slow", map[string]string{"RedrivePolicy": redriveTo("dead", 1)})
		q := e.create("jobs", map[string]string{"RedrivePolicy": redriveTo("slow", 2)})
		e.send(q, "a")
		for _, from := range []*string{q, q, slow} {
			require.Empty(t, e.hide(from, e.one(from), 0))
		}
		m := e.one(dead)
		require.Empty(t, m.MessageAttributes)
		require.Equal(t, []string{"4", "arn:aws:sqs:eu-west-1:000000000000:slow"}, []string{m.Attributes["ApproximateReceiveCount"], m.Attributes["DeadLetterQueueSourceArn"]})
	})
}

func TestListValuesOfAnAttributeAreRefused(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", nil)
		send := func(list []string) string {
			return errorCode(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("a"),
				MessageAttributes: map[string]types.MessageAttributeValue{"a": {DataType: new("String"), StringValue: new("v"), StringListValues: list}}}))
		}
		require.Equal(t, []string{"InvalidParameterValue", ""}, []string{send([]string{"w"}), send([]string{})})
		require.Contains(t, e.post("/jobs", "Action=SendMessage&MessageBody=a&MessageAttribute.1.Name=a&MessageAttribute.1.Value.DataType=String"+
			"&MessageAttribute.1.Value.StringValue=v&MessageAttribute.1.Value.BinaryListValue.1=AA%3D%3D"), "has list values")
	})
}

func TestCreateQueueComparesTheTagsOfAnExistingQueue(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		create := func(tags map[string]string) string {
			return errorCode(e.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs"), Tags: tags}))
		}
		first, other := map[string]string{"team": "a"}, map[string]string{"team": "b"}
		require.Equal(t, []string{"", "", "", "QueueAlreadyExists"}, []string{create(first), create(first), create(nil), create(other)})
	})
}

func TestRequestWhoseLabelsDoNotFitChangesNothing(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx, tags := t.Context(), map[string]string{}
		for key := range 32 { // labels of 1 KiB each
			tags[fmt.Sprintf("%04d", key)] = strings.Repeat("😀", 254)
		}
		create := &sdk.CreateQueueInput{QueueName: new("jobs"), Tags: tags}
		require.Equal(t, "InvalidParameterValue", errorCode(e.CreateQueue(ctx, create)))
		_, err := c.DescribeTopic(ctx, "jobs")
		assert.ErrorIs(t, err, protocol.UnknownTopic)

		tags["0000"] = strings.Repeat("😀", 248)
		q := must(e.CreateQueue(ctx, create)).QueueUrl
		before := e.attributes(q)
		require.Equal(t, "InvalidParameterValue", errorCode(e.SetQueueAttributes(ctx, &sdk.SetQueueAttributesInput{QueueUrl: q, Attributes: map[string]string{"VisibilityTimeout": "7"}})))
		require.Equal(t, before, e.attributes(q))
	})
}

func TestBatchesAreCheckedAsAWholeAndByEntry(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		ctx, q := t.Context(), e.create("jobs", nil)
		send := func(body string, ids ...string) string {
			entries := []types.SendMessageBatchRequestEntry{}
			for _, id := range ids {
				entries = append(entries, types.SendMessageBatchRequestEntry{Id: &id, MessageBody: &body})
			}
			return strings.TrimPrefix(errorCode(e.SendMessageBatch(ctx, &sdk.SendMessageBatchInput{QueueUrl: q, Entries: entries})), "AWS.SimpleQueueService.")
		}
		require.Equal(t, "EmptyBatchRequest", send("x"))
		require.Equal(t, "TooManyEntriesInBatchRequest", send("x", strings.Split("abcdefghijk", "")...))
		require.Equal(t, "BatchEntryIdsNotDistinct", send("x", "a", "a"))
		require.Equal(t, "InvalidBatchEntryId", send("x", "a.b"))
		require.Equal(t, "BatchRequestTooLong", send(strings.Repeat("x", 1<<19+1), "a", "b"))
		require.Empty(t, send("x", "a", "b"))

		list := e.receive(q, 20)
		require.Len(t, list, 2)
		out := must(e.ChangeMessageVisibilityBatch(ctx, &sdk.ChangeMessageVisibilityBatchInput{QueueUrl: q, Entries: []types.ChangeMessageVisibilityBatchRequestEntry{
			{Id: new("a"), ReceiptHandle: list[0].ReceiptHandle, VisibilityTimeout: 600}, {Id: new("b"), ReceiptHandle: list[1].ReceiptHandle, VisibilityTimeout: 43201}}}))
		require.Len(t, out.Failed, 1)
		require.Equal(t, "b InvalidParameterValue", *out.Failed[0].Id+" "+*out.Failed[0].Code)
		testenv.Sleep(time.Minute)
		require.Equal(t, list[1].MessageId, e.one(q).MessageId)
	})
}

func TestRedriveAllowPolicyIsStoredAndEnforced(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		const name = "RedriveAllowPolicy"
		policy := `{"sourceQueueArns": ["` + *arn("jobs") + `"], "redrivePermission": "byQueue"}`
		e.create("dead", map[string]string{name: policy})
		dead, q := e.withDeadLetters()
		require.JSONEq(t, policy, e.attributes(dead)[name])
		require.Equal(t, "InvalidParameterValue", errorCode(e.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("other"), Attributes: map[string]string{"RedrivePolicy": redriveTo("dead", 1)}})))
		for policy, want := range map[string]string{`{"redrivePermission":"denyAll"}`: "InvalidParameterValue", `{"redrivePermission":"allowAll"}`: "", "": ""} {
			require.Empty(t, e.set(dead, name, policy))
			require.Equal(t, policy, e.attributes(dead)[name])
			require.Equal(t, want, e.set(q, "RedrivePolicy", redriveTo("dead", 2)))
		}
		for _, bad := range []string{"{", "{}", `{"redrivePermission":"byQueue"}`, `{"redrivePermission":"byQueue","sourceQueueArns":["jobs"]}`} {
			require.Equal(t, "InvalidAttributeValue", e.set(dead, name, bad))
		}
	})
}

func TestEncryptionIsClaimedOnlyForEncryptedDisks(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const name = "SqsManagedSseEnabled"
		b := testenv.Start(t)
		config, on := upstream.Config{Addr: b.Addr(), Dial: b.Dial}, map[string]string{name: "true"}
		plain, encrypted := serve(t, config, nil), serve(t, config, nil, func(c *sqs.Config) { c.EncryptedDisks = true })
		_, err := plain.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs"), Attributes: on})
		require.ErrorContains(t, err, "--sqs-encrypted-disks")
		q := encrypted.create("jobs", on)
		require.Equal(t, []string{"true", "false"}, []string{encrypted.attributes(q)[name], plain.attributes(q)[name]})
		require.Empty(t, encrypted.set(q, name, "false"))
		require.Equal(t, "false", encrypted.attributes(q)[name])
	})
}

func TestTraceHeaderOfTheRequestIsTheDefault(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", nil)
		for want, attributes := range map[string]string{"Root=1": "", "Root=2": `"AWSTraceHeader":{"DataType":"String","StringValue":"Root=2"}`} {
			e.post("/jobs", `{"MessageBody":"a","MessageSystemAttributes":{`+attributes+`}}`, "X-Amz-Target", "AmazonSQS.SendMessage", "X-Amzn-Trace-Id", "Root=1")
			require.Equal(t, want, e.one(q).Attributes["AWSTraceHeader"])
		}
	})
}

func TestFIFOBatchWithAnIncompleteEntryIsRefused(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q, text := e.create("jobs.fifo", map[string]string{"FifoQueue": "true"}), new("a")
		for _, bad := range []types.SendMessageBatchRequestEntry{{MessageGroupId: text}, {MessageDeduplicationId: text}} {
			bad.Id, bad.MessageBody = new("bad"), text
			require.Equal(t, "InvalidParameterValue", errorCode(e.SendMessageBatch(t.Context(), &sdk.SendMessageBatchInput{QueueUrl: q,
				Entries: []types.SendMessageBatchRequestEntry{{Id: text, MessageBody: text, MessageGroupId: text, MessageDeduplicationId: text}, bad}})))
		}
		require.Equal(t, "0 0 0", e.counts(q))
	})
}
