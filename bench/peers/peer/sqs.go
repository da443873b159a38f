package peer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/base/parallel"
)

// The peers of the SQS rows: the same queue through the gateway and through the broker's HTTP API.
var (
	SQSGateway = Maker{Name: "sqs gateway", New: func() Peer { return &webQueue{millracePeer: newMillraceWithAPI(), viaSQS: true} }}
	HTTPQueue  = Maker{Name: "http queue", New: func() Peer { return &webQueue{millracePeer: newMillraceWithAPI()} }}
)

// webQueue sends and handles messages with net/http. The Go client publishes its backlogs.
type webQueue struct {
	*millracePeer
	viaSQS  bool
	gateway string
	http    http.Client
}

func (p *webQueue) Start(level Level, dir string) (proc *Process, err error) {
	p.http.Transport = &http.Transport{MaxIdleConnsPerHost: 64, DialContext: p.dialContext}
	proc, p.gateway, err = p.startWithGateway(level, dir, "--sqs")
	return proc, err
}

func (p *webQueue) Prepare(Use) error {
	return p.post("CreateQueue", `{"QueueName":"`+millraceTopic+`"}`, nil)
}

// received has the fields of both APIs.
type received struct {
	Messages []struct{ Receipt, ReceiptHandle string }
}

// post sends an SQS action or, if the action is a path below the topic, a request of the HTTP API. answer may be nil.
func (p *webQueue) post(action, body string, answer *received) error {
	url, header := "http://"+p.api+topicPath+action, http.Header{}
	if !strings.HasPrefix(action, "/") {
		url = "http://" + p.gateway + "/" + millraceTopic
		header.Set("X-Amz-Target", "AmazonSQS."+action)
	}
	r, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = header
	response, err := p.http.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode/100 != 2 || bytes.Contains(text, []byte("SenderFault")) {
		return errors.Join(err, fmt.Errorf("%s: %s", response.Status, text))
	}
	if answer == nil {
		return nil
	}
	return json.Unmarshal(text, answer)
}

func (p *webQueue) Send(int) (func([][]byte) error, error) {
	return func(messages [][]byte) (err error) {
		for _, m := range messages {
			action, body := "/messages", string(m)
			if p.viaSQS {
				request, err := json.Marshal(struct{ MessageBody string }{body})
				if err != nil {
					return err
				}
				action, body = "SendMessage", string(request)
			}
			err = errors.Join(err, p.post(action, body, nil))
		}
		return err
	}, nil
}

// Handle gives each client four connections. It does not decode the values, so see gets nil.
func (p *webQueue) Handle(ctx context.Context, clients int, see func([]byte)) error {
	errs := make([]error, 4*clients)
	parallel.Range(len(errs), len(errs), func(i int) {
		for ctx.Err() == nil && errs[i] == nil {
			errs[i] = p.handleTen(see)
		}
	})
	return errors.Join(errs...)
}

func (p *webQueue) handleTen(see func([]byte)) error {
	receive, ten, ack, list := "/queues/sqs/receive", `{"max":10}`, "/queues/sqs/ack", "receipts"
	if p.viaSQS {
		receive, ten, ack, list = "ReceiveMessage", `{"MaxNumberOfMessages":10}`, "DeleteMessageBatch", "Entries"
	}
	var got received
	if err := p.post(receive, ten, &got); err != nil || len(got.Messages) == 0 {
		return err
	}
	entries := make([]string, len(got.Messages))
	for i, m := range got.Messages {
		see(nil)
		entries[i] = `"` + m.Receipt + `"`
		if p.viaSQS {
			entries[i] = fmt.Sprintf(`{"Id":"%d","ReceiptHandle":"%s"}`, i, m.ReceiptHandle)
		}
	}
	return p.post(ack, `{"`+list+`":[`+strings.Join(entries, ",")+`]}`, nil)
}
