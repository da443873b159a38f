//go:build compat

package compat_test

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// lister collects the facts about a gateway.
type lister struct {
	t     *testing.T
	facts compat.Listing
}

func (l lister) add(format string, args ...any) { l.facts[fmt.Sprintf(format, args...)] = true }

// list returns what scripts and clients can observe of a gateway in front of a broker.
func list(t *testing.T, p programs) compat.Listing {
	l := lister{t, compat.Listing{}}
	broker := start(t, p.broker, "server", "--data-dir", t.TempDir(), "--listen", anyPort)
	gateway := start(t, p.gateway, "--addr", broker.Client, "--kafka", anyPort, "--sqs", anyPort)
	l.commandLine(p.gateway)
	l.kafka(gateway.Kafka)
	l.sqsJSON(gateway.SQS)
	l.sqsQuery(gateway.SQS)
	l.monitoring(gateway.HTTP)
	gateway.Signal(t, syscall.SIGTERM)
	l.add("SIGTERM: exit %d", gateway.Wait(t))
	return l.facts
}

var flagLine = regexp.MustCompile(`(?m)^  (--\S+)( \S+)?  .*?(?: \(environment: (\w+)\))?(?: \(default (.*)\))?$`)

func (l lister) commandLine(binary string) {
	helps := []string{"--help", "dev --help", "server --help", "outbox relay --help", "outbox refused --help", "outbox retry --help", "outbox schema --help"}
	for _, line := range helps {
		for _, m := range flagLine.FindAllStringSubmatch(output(l.t, binary, strings.Fields(line)...), -1) {
			l.add("%s: flag %s takes a value: %t, default %q", line, m[1], m[2] != "", m[4])
			if m[3] != "" {
				l.add("%s: flag %s from %s", line, m[1], m[3])
			}
		}
	}
	for _, line := range []string{"help", "version", "--version", "--no-such-flag", "--kafka off --sqs off"} {
		l.add("%s: exit %d", line, system.Start(l.t, command(binary, strings.Fields(line)...)).Wait(l.t))
	}
}

func (l lister) kafka(addr string) {
	ctx := l.t.Context()
	c, err := kgo.NewClient(kgo.SeedBrokers(addr))
	require.NoError(l.t, err)
	defer c.Close()
	versions, err := (&kmsg.ApiVersionsRequest{ClientSoftwareName: "compat", ClientSoftwareVersion: "1"}).RequestWith(ctx, c)
	require.NoError(l.t, err)
	for _, api := range versions.ApiKeys {
		for v := api.MinVersion; v <= api.MaxVersion; v++ {
			l.add("Kafka %s version %d", kmsg.NameForKey(api.ApiKey), v)
		}
	}
	admin := kadm.NewClient(c)
	_, err = admin.CreateTopic(ctx, 2, -1, nil, "events")
	require.NoError(l.t, err)
	_, err = admin.CreateTopic(ctx, 2, -1, nil, "events")
	require.Error(l.t, err) // gives the metric of errors a series
	described, err := admin.DescribeTopicConfigs(ctx, "events")
	require.NoError(l.t, err)
	for _, config := range described[0].Configs {
		l.add("Kafka topic config %s", config.Key)
	}
}

var (
	metricType = regexp.MustCompile(`(?m)^# TYPE (.*)$`)
	series     = regexp.MustCompile(`(?m)^(\w+(?:\{.*\})?) `)

	// varyingLabel matches the labels whose values depend on the build or on the requests that were sent.
	varyingLabel = regexp.MustCompile(`(version|revision|api|error)="[^"]*"`)
)

func (l lister) monitoring(addr string) {
	for _, route := range []string{"/livez", "/readyz", "/metrics"} {
		response, body := fetch(l.t, http.MethodGet, addr+route, nil, "")
		l.add("GET %s: %d %s", route, response.StatusCode, response.Header.Get("Content-Type"))
		for _, m := range metricType.FindAllStringSubmatch(body, -1) {
			l.add("metric %s", m[1])
		}
		for _, m := range series.FindAllStringSubmatch(body, -1) {
			l.add("series %s", varyingLabel.ReplaceAllString(m[1], "$1"))
		}
	}
}

type sqsStep struct{ name, json, query string }

// sqsSteps use every action, with their parameters in both protocols. QUEUE and RECEIPT stand for
// the last ones that were returned. Words after the action tell its steps apart.
var sqsSteps = []sqsStep{
	{"CreateQueue", `"QueueName":"dead"`, "QueueName=dead"},
	{"CreateQueue with a policy", fmt.Sprintf(`"QueueName":"q","Attributes":{"RedrivePolicy":%q}`, redrivePolicy),
		"QueueName=q&Attribute.1.Name=RedrivePolicy&Attribute.1.Value=" + url.QueryEscape(redrivePolicy)},
	{"GetQueueUrl", `"QueueName":"dead"`, "QueueName=dead"},
	{"ListDeadLetterSourceQueues", `QUEUE`, "QUEUE"},
	{"ListQueues", `"MaxResults":1`, "MaxResults=1"},
	{"GetQueueUrl of no queue", `"QueueName":"missing"`, "QueueName=missing"},
	{"GetQueueUrl", `"QueueName":"q"`, "QueueName=q"},
	{"SetQueueAttributes", `QUEUE,"Attributes":{"VisibilityTimeout":"600"}`, "QUEUE&Attribute.1.Name=VisibilityTimeout&Attribute.1.Value=600"},
	{"GetQueueAttributes", `QUEUE,"AttributeNames":["All"]`, "QUEUE&AttributeName.1=All"},
	{"TagQueue", `QUEUE,"Tags":{"team":"a"}`, "QUEUE&Tag.1.Key=team&Tag.1.Value=a"},
	{"ListQueueTags", `QUEUE`, "QUEUE"},
	{"UntagQueue", `QUEUE,"TagKeys":["team"]`, "QUEUE&TagKey.1=team"},
	{"SendMessage", `QUEUE,"MessageBody":"one","MessageAttributes":{"n":{"DataType":"Number","StringValue":"1"}}`,
		"QUEUE&MessageBody=one&MessageAttribute.1.Name=n&MessageAttribute.1.Value.DataType=Number&MessageAttribute.1.Value.StringValue=1"},
	{"ReceiveMessage with attributes", `QUEUE,"WaitTimeSeconds":20,"AttributeNames":["All"],"MessageAttributeNames":["All"]`,
		"QUEUE&WaitTimeSeconds=20&AttributeName.1=All&MessageAttributeName.1=All"},
	{"ChangeMessageVisibility", `QUEUE,"ReceiptHandle":"RECEIPT","VisibilityTimeout":900`, "QUEUE&ReceiptHandle=RECEIPT&VisibilityTimeout=900"},
	{"DeleteMessage", `QUEUE,"ReceiptHandle":"RECEIPT"`, "QUEUE&ReceiptHandle=RECEIPT"},
	{"DeleteMessage with no receipt", `QUEUE,"ReceiptHandle":"x"`, "QUEUE&ReceiptHandle=x"},
	{"SendMessageBatch", `QUEUE,"Entries":[{"Id":"a","MessageBody":"two"}]`, "QUEUE&ENTRY.1.Id=a&ENTRY.1.MessageBody=two"},
	{"ReceiveMessage", `QUEUE,"WaitTimeSeconds":20`, "QUEUE&WaitTimeSeconds=20"},
	{"ChangeMessageVisibilityBatch", `QUEUE,"Entries":[{"Id":"a","ReceiptHandle":"RECEIPT","VisibilityTimeout":900}]`,
		"QUEUE&ENTRY.1.Id=a&ENTRY.1.ReceiptHandle=RECEIPT&ENTRY.1.VisibilityTimeout=900"},
	{"DeleteMessageBatch", `QUEUE,"Entries":[{"Id":"a","ReceiptHandle":"RECEIPT"},{"Id":"b","ReceiptHandle":"x"}]`,
		"QUEUE&ENTRY.1.Id=a&ENTRY.1.ReceiptHandle=RECEIPT&ENTRY.2.Id=b&ENTRY.2.ReceiptHandle=x"},
	{"PurgeQueue", `QUEUE`, "QUEUE"},
	{"DeleteQueue", `QUEUE`, "QUEUE"},

	{"CreateQueue of a FIFO queue", `"QueueName":"q.fifo","Attributes":{"FifoQueue":"true"}`, "QueueName=q.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true"},
	{"GetQueueAttributes of a FIFO queue", `QUEUE,"AttributeNames":["MillraceGroupBatches"]`, "QUEUE&AttributeName.1=MillraceGroupBatches"},

	// These start no task, because the fields of a task depend on its progress.
	{"ListMessageMoveTasks", `"SourceArn":"` + arnPrefix + `dead"`, "SourceArn=" + arnPrefix + "dead"},
	{"StartMessageMoveTask of no queue", `"SourceArn":"` + arnPrefix + `missing"`, "SourceArn=" + arnPrefix + "missing"},
	{"CancelMessageMoveTask of no task", `"TaskHandle":"x"`, "TaskHandle=x"},
}

const arnPrefix = "arn:aws:sqs:us-east-1:000000000000:"

const redrivePolicy = `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:dead","maxReceiveCount":3}`

// valueOf returns the text of a field in a JSON or XML response, or "".
func valueOf(field, body string) string {
	if m := regexp.MustCompile(`["<]` + field + `(?:":"|>)([^"<]+)`).FindStringSubmatch(body); m != nil {
		return m[1]
	}
	return ""
}

func (l lister) sqsJSON(addr string) {
	var queue, receipt string
	for _, step := range sqsSteps {
		action, _, _ := strings.Cut(step.name, " ")
		header := http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}
		content := strings.NewReplacer("QUEUE", `"QueueUrl":"`+queue+`"`, "RECEIPT", receipt).Replace(step.json)
		response, body := fetch(l.t, http.MethodPost, addr, header, "{"+content+"}")
		queue, receipt = cmp.Or(valueOf("QueueUrl", body), queue), cmp.Or(valueOf("ReceiptHandle", body), receipt)
		source := "SQS JSON " + step.name
		l.add("%s: %d, error %q", source, response.StatusCode, valueOf("__type", body))
		l.facts.AddFields(source, body)
	}
	l.add("SQS queue URL %s", strings.Replace(queue, addr, "ADDRESS", 1))
}

func (l lister) sqsQuery(addr string) {
	var queue, receipt string
	for _, step := range sqsSteps {
		action, _, _ := strings.Cut(step.name, " ")
		header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
		content := strings.NewReplacer("QUEUE", "QueueUrl="+url.QueryEscape(queue), "RECEIPT", url.QueryEscape(receipt), "ENTRY", action+"RequestEntry").Replace(step.query)
		response, body := fetch(l.t, http.MethodPost, addr, header, "Action="+action+"&"+content)
		queue, receipt = cmp.Or(valueOf("QueueUrl", body), queue), cmp.Or(valueOf("ReceiptHandle", body), receipt)
		source := "SQS query " + step.name
		l.add("%s: %d, error %q", source, response.StatusCode, valueOf("Code", body))
		l.elements(source, body)
	}
}

// elements lists the path of every element of an XML document.
func (l lister) elements(source, document string) {
	var path []string
	for d := xml.NewDecoder(strings.NewReader(document)); ; {
		token, err := d.Token()
		if err == io.EOF {
			return
		}
		require.NoError(l.t, err)
		switch token := token.(type) {
		case xml.StartElement:
			path = append(path, token.Name.Local)
			l.add("%s: %s", source, strings.Join(path, "/"))
		case xml.EndElement:
			path = path[:len(path)-1]
		}
	}
}
