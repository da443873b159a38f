package sqs_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

const secret = "a-dummy-secret-for-tests"

// web reaches only the in-memory network.
var web = &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, DisableKeepAlives: true, ExpectContinueTimeout: time.Second}}

// endpoint is a gateway and its client, which reads no configuration and no instance metadata.
type endpoint struct {
	*sdk.Client
	t      *testing.T
	url    string
	server *sqs.Server
}

func serve(t *testing.T, broker upstream.Config, keys *sqs.Keys, options ...func(*sqs.Config)) endpoint {
	return serveOn(t, must(memnet.Listen("127.0.0.1:0")), broker, keys, options...)
}

func serveOn(t *testing.T, l net.Listener, broker upstream.Config, keys *sqs.Keys, options ...func(*sqs.Config)) endpoint {
	config := sqs.Config{Broker: upstream.New(broker), Keys: keys}
	for _, change := range options {
		change(&config)
	}
	s := sqs.New(config)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { require.NoError(t, s.Shutdown(context.Background())) })
	return endpoint{t: t, server: s, url: "http://" + l.Addr().String()}.as("KEY", secret)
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

func (e endpoint) attributes(q *string) map[string]string {
	return must(e.GetQueueAttributes(e.t.Context(), &sdk.GetQueueAttributesInput{QueueUrl: q, AttributeNames: []types.QueueAttributeName{"All"}})).Attributes
}

// counts returns the visible, hidden and delayed messages.
func (e endpoint) counts(q *string) string {
	a := e.attributes(q)
	return a["ApproximateNumberOfMessages"] + " " + a["ApproximateNumberOfMessagesNotVisible"] + " " + a["ApproximateNumberOfMessagesDelayed"]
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

// via returns the configuration of a gateway that uses the first of the nodes that answers.
func via(c *clustertest.Cluster, nodes ...*clustertest.Node) upstream.Config {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.Addr)
	}
	return upstream.Config{Addr: strings.Join(addrs, ","), Dial: c.Dial}
}

// once is the option of a call that the SDK does not repeat.
func once(o *sdk.Options) { o.Retryer = aws.NopRetryer{} }
