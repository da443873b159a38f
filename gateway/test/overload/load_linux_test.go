package overload

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

const (
	largeMessage  = 20_000_000
	mediumMessage = 1_000_000
)

// load is the clients of a test.
type load struct {
	*servers
	ctx     context.Context
	value   []byte // largeMessage bytes
	running sync.WaitGroup

	mu        sync.Mutex
	successes map[string]int // by the kind of client
}

// repeat has n clients try something once a second until the load ends.
func (l *load) repeat(n int, kind string, try func() (succeeded bool)) {
	for range n {
		l.running.Go(func() {
			for concurrent.Sleep(l.ctx, time.Second) == nil {
				if try() {
					l.count(kind)
				}
			}
		})
	}
}

func (l *load) count(kind string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.successes[kind]++
}

func (l *load) counts() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.successes)
}

func (l *load) open() *client.Client {
	var options []client.Option
	if l.passwordFile != "" {
		options = append(options, client.UserFile(adminUser, l.passwordFile))
	}
	c, err := client.Open(l.ctx, l.node.Client, options...)
	require.NoError(l.t, err)
	l.t.Cleanup(func() { c.Close() })
	return c
}

func (l *load) producer() *client.Producer {
	p, err := l.open().NewProducer()
	require.NoError(l.t, err)
	return p
}

func (l *load) request(method, url string, body []byte) *http.Request {
	r, err := http.NewRequestWithContext(l.ctx, method, url, bytes.NewReader(body))
	require.NoError(l.t, err)
	if l.passwordFile != "" {
		r.SetBasicAuth(adminUser, adminPassword)
	}
	return r
}

func (l *load) topicRequest(method, path string, body []byte) *http.Request {
	return l.request(method, "http://"+l.node.API+"/v1/topics/"+path, body)
}

func (l *load) sqsRequest(action, queue, fields string) *http.Request {
	url := "http://" + l.gateway.SQS
	body := fmt.Appendf(nil, `{"QueueUrl":"%s/000000000000/%s",%s}`, url, queue, fields)
	if action == "CreateQueue" {
		body = fmt.Appendf(nil, `{"QueueName":%q}`, queue)
	}
	r := l.request(http.MethodPost, url, body)
	r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	r.Header.Set("Content-Type", "application/x-amz-json-1.0")
	return r
}

// call reads the response with a pause after every 100 kB. It returns its size, or -1 for a failure.
func (l *load) call(r *http.Request, pause time.Duration) (size int64) {
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return -1
	}
	defer response.Body.Close()
	for err == nil {
		var n int64
		n, err = io.CopyN(io.Discard, response.Body, 100_000)
		size += n
		time.Sleep(pause)
	}
	if err != io.EOF || response.StatusCode >= http.StatusMultipleChoices {
		return -1
	}
	return size
}

// fillState publishes message IDs to a topic until the budget refuses them.
func (l *load) fillState(topic string) {
	var refused atomic.Bool
	done := func(_ client.Ack, err error) {
		if rpc.OverMemoryBudget.Matches(err) {
			refused.Store(true)
		}
	}
	p := l.producer()
	for i := int64(0); !refused.Load(); i++ {
		if i > l.memory/16 {
			l.t.Fatal("the budget for state has refused nothing")
		}
		p.Async(client.Message{Topic: topic, ID: fmt.Sprint(i)}, done)
	}
	_ = p.Flush(l.ctx) // it reports the refusals
}

// fillClients sends a request that waits, on ever more connections, until the server refuses many. In a large
// container, padding makes up for a lack of file descriptors.
func (l *load) fillClients(r *http.Request, refusals func() int64) {
	step := l.memory >> 21
	if l.memory > 256<<20 {
		r.Header.Set("X-Padding", strings.Repeat("x", 56<<10))
	}
	var text bytes.Buffer
	require.NoError(l.t, r.Write(&text))
	for before := refusals(); refusals() < before+100; time.Sleep(50 * time.Millisecond) {
		for range step {
			conn, err := net.Dial("tcp", r.Host)
			require.NoError(l.t, err)
			context.AfterFunc(l.ctx, func() { conn.Close() })
			l.running.Go(func() {
				defer conn.Close()
				repeatUntilRefused(conn, text.Bytes())
			})
		}
	}
}

func repeatUntilRefused(conn net.Conn, request []byte) {
	for in := bufio.NewReader(conn); ; {
		if _, err := conn.Write(request); err != nil {
			return
		}
		response, err := http.ReadResponse(in, nil)
		if err != nil || response.Body.Close() != nil || response.StatusCode != http.StatusOK {
			return
		}
	}
}

// moveMessages starts producers, workers and slow readers of a topic, over TCP and HTTP.
func (l *load) moveMessages(topic string, size, clients int) {
	value := l.value[:size]
	for range clients {
		p := l.producer()
		l.repeat(1, topic+" tcp publish", func() bool {
			_, err := p.Send(l.ctx, client.Message{Topic: topic, Value: value})
			return err == nil
		})
	}
	c := l.open()
	l.repeat(2, topic+" tcp read", func() bool {
		for _, err := range c.Read(l.ctx, topic) {
			if err != nil || concurrent.Sleep(l.ctx, 2*time.Second) != nil {
				break
			}
			l.count(topic + " tcp read")
		}
		return false
	})
	l.repeat(clients, topic+" http publish", func() bool {
		return l.call(l.topicRequest(http.MethodPost, topic+"/messages", value), 0) > 0
	})
	l.repeat(clients, topic+" http receive", func() bool {
		return l.call(l.topicRequest(http.MethodPost, topic+"/queues/q/receive?wait=5s&max=10", nil), 0) > int64(size)
	})
	l.repeat(3*clients, topic+" http slow read", func() bool {
		return l.call(l.topicRequest(http.MethodGet, topic+"/messages", nil), 500*time.Millisecond) > int64(size)
	})
	l.repeat(clients, topic+" http peek", func() bool {
		return l.call(l.topicRequest(http.MethodGet, topic+"/queues/q/messages", nil), 0) > int64(size)
	})
}

// moveKafkaMessages starts Kafka producers and consumers of a topic.
func (l *load) moveKafkaMessages(topic string, size, clients int) {
	for range clients {
		c, err := kgo.NewClient(kgo.SeedBrokers(l.gateway.Kafka), kgo.ConsumeTopics(topic),
			kgo.ProducerBatchMaxBytes(int32(size+1000)), kgo.ProducerBatchCompression(kgo.NoCompression()))
		require.NoError(l.t, err)
		context.AfterFunc(l.ctx, c.Close)
		l.repeat(1, topic+" kafka produce", func() bool {
			return c.ProduceSync(l.ctx, &kgo.Record{Topic: topic, Value: l.value[:size]}).FirstErr() == nil
		})
		l.repeat(1, topic+" kafka fetch", func() bool { return c.PollFetches(l.ctx).NumRecords() > 0 })
	}
}

// moveSQSMessages starts SQS producers and slow workers.
func (l *load) moveSQSMessages(queue string, clients int) {
	message := fmt.Sprintf(`"MessageBody":"%s"`, l.value[:mediumMessage])
	l.repeat(clients, "sqs send", func() bool { return l.call(l.sqsRequest("SendMessage", queue, message), 0) > 0 })
	l.repeat(clients, "sqs receive", func() bool {
		return l.call(l.sqsRequest("ReceiveMessage", queue, `"MaxNumberOfMessages":10`), 100*time.Millisecond) > mediumMessage
	})
}
