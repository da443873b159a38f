package sqs_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/internal/testenv/memnet"
	"github.com/millrace-mq/millrace/protocol"
)

const secret = "a-dummy-secret-for-tests"

// web reaches only the in-memory network.
var web = &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, DisableKeepAlives: true, ExpectContinueTimeout: time.Second}}

// endpoint is a gateway and its client, which reads no configuration and no instance metadata.
type endpoint struct {
	*sdk.Client
	t   *testing.T
	url string
}

func serve(t *testing.T, broker upstream.Config, keys *sqs.Keys) endpoint {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	s := sqs.New(sqs.Config{Broker: upstream.New(broker), Keys: keys})
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { require.NoError(t, s.Shutdown(context.Background())) })
	return endpoint{t: t, url: "http://" + l.Addr().String()}.as("KEY", secret)
}

func (e endpoint) as(id, secret string) endpoint {
	e.Client = sdk.New(sdk.Options{BaseEndpoint: &e.url, Region: "eu-west-1", HTTPClient: web, Credentials: credentials.NewStaticCredentialsProvider(id, secret, "")})
	return e
}

func standalone(t *testing.T, test func(*testing.T, endpoint, *client.Client)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		test(t, serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client())
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errorCode[T any](_ T, err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return api.ErrorCode()
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

func (e endpoint) create(name string, attributes map[string]string) *string {
	return must(e.CreateQueue(e.t.Context(), &sdk.CreateQueueInput{QueueName: &name, Attributes: attributes})).QueueUrl
}

func (e endpoint) send(q *string, body string) string {
	return *must(e.SendMessage(e.t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: &body})).MessageId
}

func (e endpoint) receive(q *string, wait int32) []types.Message {
	return must(e.ReceiveMessage(e.t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q, MaxNumberOfMessages: 10, WaitTimeSeconds: wait,
		MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}})).Messages
}

func (e endpoint) one(q *string) types.Message {
	e.t.Helper()
	list := e.receive(q, 20)
	require.Len(e.t, list, 1)
	return list[0]
}

func (e endpoint) delete(q *string, m types.Message) string {
	return errorCode(e.DeleteMessage(e.t.Context(), &sdk.DeleteMessageInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle}))
}

func (e endpoint) hide(q *string, m types.Message, seconds int32) string {
	return errorCode(e.ChangeMessageVisibility(e.t.Context(), &sdk.ChangeMessageVisibilityInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle, VisibilityTimeout: seconds}))
}

// counts returns the visible, hidden and delayed messages.
func (e endpoint) counts(q *string) string {
	a := must(e.GetQueueAttributes(e.t.Context(), &sdk.GetQueueAttributesInput{QueueUrl: q, AttributeNames: []types.QueueAttributeName{"All"}})).Attributes
	return a["ApproximateNumberOfMessages"] + " " + a["ApproximateNumberOfMessagesNotVisible"] + " " + a["ApproximateNumberOfMessagesDelayed"]
}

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
			require.Equal(t, []string{at, fmt.Sprint(i%2 + 1)}, []string{m.Attributes["SentTimestamp"], m.Attributes["ApproximateReceiveCount"]})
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
		require.Equal(t, "AWS.SimpleQueueService.MessageNotInflight", e.hide(q, list[1], 5))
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
			for _, body := range strings.Split("abcdefgh", "") {
				m := e.one(q)
				require.Equal(t, body, *m.Body)
				require.Empty(t, e.delete(q, m))
			}
			require.Equal(t, "0 0 0", e.counts(q))
		})
	}
}

func TestQueueAdministration(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		ctx, q := t.Context(), e.create("jobs", map[string]string{"VisibilityTimeout": "5"})
		require.Equal(t, q, e.create("jobs", map[string]string{"VisibilityTimeout": "5"}))
		require.Equal(t, "QueueAlreadyExists", errorCode(e.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("jobs"), Attributes: map[string]string{"DelaySeconds": "6"}})))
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
		e.send(e.create("jobs", nil), "new")
		require.Empty(t, e.delete(q, old))
		require.Equal(t, "new", *e.one(q).Body, "a receipt of the deleted queue must not delete it")
	})
}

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

func TestReceiptWorksOnAnotherGatewayAfterAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		config := upstream.Config{Addr: c.Nodes[0].Addr + "," + c.Nodes[1].Addr + "," + c.Nodes[2].Addr, Dial: c.Dial}
		a, b := serve(t, config, nil), serve(t, config, nil)
		must(c.Client().CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}, false))
		c.Settle()
		q := a.create("jobs", nil)
		for i := range 8 {
			a.send(q, fmt.Sprint(i))
		}
		list := b.receive(q, 0)
		require.Len(t, list, 8)
		c.Leader("jobs", 0).Kill()
		for _, m := range list {
			require.Empty(t, a.delete(q, m))
		}
		c.Settle()
		require.Equal(t, "0 0 0", b.counts(q))
	})
}

func TestSignaturesAndReloadedKeys(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, file := testenv.Start(t), filepath.Join(t.TempDir(), "keys")
		write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
		write("\ufeff# workers\r\nKEY " + secret + " token\r\n")
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, must(sqs.LoadKeys(file)))
		list := func(e endpoint) string { return errorCode(e.ListQueues(t.Context(), &sdk.ListQueuesInput{})) }
		require.Empty(t, list(e))
		require.Equal(t, "SignatureDoesNotMatch", list(e.as("KEY", secret+"x")))
		require.Equal(t, "InvalidClientTokenId", list(e.as("NEW", secret)))
		require.Contains(t, e.post("/", "Action=ListQueues"), "<Code>MissingAuthenticationToken<")
		require.Contains(t, e.post("/", "Action=ListQueues", "X-Amz-Date", "19991231T234000Z", "Authorization",
			"AWS4-HMAC-SHA256 Credential=KEY/19991231/eu-west-1/sqs/aws4_request, SignedHeaders=host, Signature=00"), "<Code>RequestExpired<")
		write("broken")
		testenv.Sleep(3 * time.Second)
		require.Empty(t, list(e))
		write("NEW " + secret + " token")
		testenv.Sleep(3 * time.Second)
		require.Equal(t, []string{"InvalidClientTokenId", ""}, []string{list(e), list(e.as("NEW", secret))})
	})
}

func (e endpoint) post(path, body string, headers ...string) string {
	r := must(http.NewRequest(http.MethodPost, e.url+path, strings.NewReader(body)))
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	response := must(web.Do(r))
	defer response.Body.Close()
	return string(must(io.ReadAll(response.Body)))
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
	})
}
