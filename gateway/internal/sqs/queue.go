package sqs

import (
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

const (
	subscription = jobwire.SQSSubscription
	accountID    = "000000000000"

	queueAge = time.Second // how long sends and receives rely on a queue's attributes
)

func queueNamed(name string) lease.Queue { return lease.Queue{Topic: name, Name: subscription} }

func isFIFO(name string) bool { return strings.HasSuffix(name, ".fifo") }

// queue is what sends and receives need to know of a queue.
type queue struct {
	name   string
	labels settingrules.Labels
	topic  native.TopicFacts

	at    time.Time
	epoch uint64 // Server.changes
}

func (q *queue) fifo() bool { return isFIFO(q.name) }

// attribute returns an attribute that is stored as a label. Its default replaces an invalid label.
func (q *queue) attribute(a *queueAttribute) string {
	if value, ok := q.labels[attributeLabel+a.name]; ok {
		if value, err := a.normalize(value); err == nil {
			return value
		}
	}
	return a.defaultValue
}

func (q *queue) number(a *queueAttribute) int {
	n, _ := strconv.Atoi(q.attribute(a)) // attribute has validated it
	return n
}

// cacheKey includes the session, so that no user learns of a queue through the rights of another.
type cacheKey struct {
	session *native.Session
	name    string
}

// cacheEntry returns the slot in which a queue's attributes are cached for the request's session, and creates an empty
// one if needed. Each session has its own slots, so that no user learns of a queue through the rights of another.
func (x *exchange) cacheEntry(name string) *atomic.Pointer[queue] {
	return x.queues.Get(cacheKey{x.session, name}, func(*atomic.Pointer[queue], uint32) {})
}

func (x *exchange) forget(name string) { x.cacheEntry(name).Store(nil) }

// cachedQueue returns what sends and receives need to know of a queue. It asks the broker if the cached entry is older
// than queueAge, or if a queue was changed through this gateway since. It never creates a topic.
func (x *exchange) cachedQueue(in queueInput) (*queue, error) {
	name, err := x.queueName(in)
	if err != nil {
		return nil, err
	}
	entry, epoch := x.cacheEntry(name), x.changes.Load()
	if q := entry.Load(); q != nil && q.epoch == epoch && time.Since(q.at) < queueAge {
		return q, nil
	}
	reply, err := lease.Labels(x.context(), x.session, queueNamed(name))
	if err != nil {
		return nil, err
	}
	topic, err := x.session.Inspect(x.context(), name, false)
	if err != nil {
		return nil, err
	}
	q := &queue{name: name, labels: reply.Labels, topic: topic, at: time.Now(), epoch: epoch}
	entry.Store(q)
	return q, nil
}

// queueInput is the part of a request that names its queue.
type queueInput struct {
	QueueURL string `json:"QueueUrl"`
}

// queueName reads the last segment of the queue's URL. Older SDKs send the request to that URL instead.
func (x *exchange) queueName(in queueInput) (string, error) {
	url := in.QueueURL
	if url == "" {
		url = x.r.URL.Path
	}
	if url = strings.TrimRight(url, "/"); url == "" {
		return "", missing("QueueUrl")
	}
	return existingName(url[strings.LastIndexByte(url, '/')+1:])
}

// existingName checks the name of a queue that a request expects to exist, and returns a copy of it. An invalid name is
// reported as a missing queue, since no queue can have it.
func existingName(name string) (string, error) {
	if protocol.ValidClientTopic(name) != nil {
		return "", protocol.UnknownTopic
	}
	return strings.Clone(name), nil // the cache must not keep the request in memory
}

// queueURL returns the URL by which clients address a queue. It uses the host and the scheme with which this client has
// reached the gateway, also through a proxy that ends TLS, so that the client can use the URL as it is.
func (x *exchange) queueURL(name string) string {
	scheme := "http://"
	if x.r.TLS != nil || x.r.Header.Get("X-Forwarded-Proto") == "https" {
		scheme = "https://"
	}
	return scheme + x.r.Host + "/" + accountID + "/" + name
}

func (x *exchange) arn(name string) string {
	return "arn:aws:sqs:" + x.signature.region() + ":" + accountID + ":" + name
}
