package browser

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// broker is a running millrace server with a client.
type broker struct {
	*client.Client
	t       testing.TB
	dir     string
	args    []string
	process *system.Process
	ports   addresses
}

type addresses struct{ Client, API string }

func (a addresses) url() string { return consoleURL(a.API) }

func consoleURL(api string) string { return "http://" + api + "/" }

func startBroker(t testing.TB, dir string, args []string, opts ...client.Option) *broker {
	b := &broker{t: t, dir: dir, args: args}
	b.ports.Client, b.ports.API = freeport.Reserve(t), freeport.Reserve(t)
	b.start()
	b.Client = connect(t, b.ports.Client, opts...)
	return b
}

func connect(t testing.TB, addr string, opts ...client.Option) *client.Client {
	c, err := client.Open(t.Context(), addr, append(opts, client.RequestTimeout(system.Patience))...)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// start starts the broker, on the same ports if it has run before.
func (b *broker) start() {
	s := system.Serve(b.t, system.Binary(b.t), append([]string{"server", "--data-dir", b.dir, "--listen", b.ports.Client,
		"--api", b.ports.API, "--http", "off"}, b.args...)...)
	b.process, b.ports = s.Process, addresses{s.Client, s.API}
}

func (b *broker) url() string { return b.ports.url() }

// startCluster runs three nodes and returns a client and the console's URL.
func startCluster(t testing.TB) (*client.Client, string) {
	nodes := startDev(t)
	return connect(t, nodes[0].Client), nodes[1].url()
}

func startDev(t testing.TB, args ...string) (nodes []addresses) {
	for _, n := range system.Dev(t, append(args, "--nodes", "3")...).Nodes {
		nodes = append(nodes, addresses{n.Client, n.API})
	}
	return nodes
}

func publish(t testing.TB, c *client.Client, messages ...client.Message) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for _, m := range messages {
		require.NoError(t, p.Async(m, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func ensureTopic(t testing.TB, c *client.Client, name string, opts ...client.TopicOption) {
	_, err := c.EnsureTopic(t.Context(), name, opts...)
	require.NoError(t, err)
}

// work settles n deliveries of a queue with handle.
func work(t testing.TB, c *client.Client, topic, name string, n int, handle func(*client.Delivery) error, opts ...client.QueueOption) {
	q, err := c.Queue(topic, name, append(opts, client.Prefetch(1))...)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	require.NoError(t, q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
		if n--; n == 0 {
			cancel()
		} else if n < 0 {
			return client.Release(nil)
		}
		return handle(d)
	}))
}

func order(i int) client.Message {
	return client.Message{Topic: "orders", Key: fmt.Appendf(nil, "customer-%d", 1000+i%97),
		Headers: []client.Header{{Name: "content-type", Value: []byte("application/json")}},
		Value: fmt.Appendf(nil, `{"id":%d,"status":%q,"total":%d.%02d,"items":[{"sku":"SKU-%d","quantity":%d}],"gift":false}`,
			9007199254740993+i, []string{"created", "paid", "shipped"}[i%3], 10+i*7%240, i*13%100, 400+i%23, 1+i%3)}
}

// fillShop stores the data of a small shop: a stream with a lagging group, and a queue with a backlog,
// 3 + 2 dead letters and 6 delayed messages.
func fillShop(t testing.TB, c *client.Client) {
	ensureTopic(t, c, "orders", client.TopicPartitions(6))
	ensureTopic(t, c, "emails", client.TopicPartitions(2))
	for _, name := range []string{"payments", "inventory.changes", "audit"} {
		ensureTopic(t, c, name, client.TopicPartitions(3))
	}
	var messages []client.Message
	for i := range 3000 {
		messages = append(messages, order(i))
	}
	email := func(i int) client.Message {
		return client.Message{Topic: "emails", Partition: client.Partition(uint32(i % 2)), Key: fmt.Appendf(nil, "user-%d", i),
			Value: fmt.Appendf(nil, `{"to":"user-%d@example.com","template":"receipt","order":%d}`, i, 52000+i)}
	}
	for i := range 20 {
		messages = append(messages, email(i))
	}
	publish(t, c, messages...)

	failures := map[string]string{"user-2": "smtp 550: mailbox unavailable", "user-7": "smtp 550: mailbox unavailable", "user-11": "smtp 550: mailbox unavailable",
		"user-5": "template receipt: missing field total", "user-16": "template receipt: missing field total"}
	work(t, c, "emails", "mailer", 20+len(failures), func(d *client.Delivery) error {
		if text, fails := failures[string(d.Key)]; fails {
			return client.RetryIn(0, errors.New(text))
		}
		return nil
	}, client.MaxAttempts(2), client.Holder("mailer@worker-1"))

	messages = nil
	for i := 20; i < 60; i++ {
		messages = append(messages, email(i))
	}
	for i, delay := range []time.Duration{30 * time.Minute, 40 * time.Minute, 50 * time.Minute, 5 * time.Hour, 9 * time.Hour, 72 * time.Hour} {
		m := email(100 + i)
		m.Delay = delay
		messages = append(messages, m)
	}
	publish(t, c, messages...)

	g, err := c.JoinGroup("billing", []string{"orders"})
	require.NoError(t, err)
	for batch, err := range g.Batches(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, batch.CommitAt(t.Context(), batch.First()+1))
		break
	}
}

// The names in the data of fillBilling.
const (
	billingTopic = "acme.production.eu-central-1.billing.subscription-invoices.v2"
	billingQueue = "invoice-renderer-and-payment-collector-production"
	billingGroup = "data-warehouse-ingestion-billing-production-eu-central-1"
	billingPage  = "/topics/" + billingTopic + "/queues/" + billingQueue
)

func uuid(i int) string {
	return fmt.Sprintf("%08x-e29b-41d4-a716-446655440000", 0x550e8400+i*0x1010101)
}

// traceback is longer than a reason may be, as most are.
func traceback(exception string) string {
	const frame = "  File \"/srv/app/.venv/lib/python3.15/site-packages/billing/invoices.py\", line 212, in collect\n" +
		"    response = self.gateway.charge(invoice.customer, invoice.total)\n"
	return "Traceback (most recent call last):\n" + strings.Repeat(frame, 9) + exception + "\n"
}

func invoice(i int) client.Message {
	return client.Message{Topic: billingTopic, Partition: client.Partition(uint32(i % 3)), Key: []byte(uuid(i)),
		Headers: []client.Header{
			{Name: "type", Value: []byte("invoice.payment_action_required")},
			{Name: "traceparent", Value: []byte("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")}},
		Value: fmt.Appendf(nil, `{"invoice":"in_%d","customer":%q,"total":%d.90,"currency":"EUR"}`, 7100+i, uuid(i+50), 19+i)}
}

// fillBilling stores data in the shapes of production: long names, UUID keys, headers and Python tracebacks. Its queue
// has 6 dead, 3 retrying, 3 acked and 3 ready jobs. There are also a delayed message, a schedule and a group.
func fillBilling(t testing.TB, c *client.Client) {
	ensureTopic(t, c, billingTopic, client.TopicPartitions(3))
	for i := range 12 {
		publish(t, c, invoice(i))
	}
	work(t, c, billingTopic, billingQueue, 12, func(d *client.Delivery) error {
		switch d.Offset {
		case 0:
			return d.Dead(t.Context(), traceback("billing.errors.GatewayError: upstream said 404"))
		case 1:
			return d.Dead(t.Context(), traceback("billing.errors.GatewayError: upstream said 503"))
		case 2:
			return client.RetryIn(time.Hour, errors.New(traceback("KeyError: 'billing_address'")))
		}
		return nil
	}, client.Holder("invoice-renderer-7d9f8b6c5d-x2kqp@ip-10-0-113-27.eu-central-1.compute.internal"))

	delayed := invoice(15)
	delayed.Delay = 5 * time.Hour
	publish(t, c, invoice(12), invoice(13), invoice(14), delayed)
	_, err := c.PutCron(t.Context(), client.Cron{Topic: billingTopic, Name: "monthly-invoice-run-for-enterprise-customers",
		Expression: "30 2 1 * *", Zone: "America/Argentina/Buenos_Aires", Key: delayed.Key, Value: delayed.Value})
	require.NoError(t, err)
	g, err := c.JoinGroup(billingGroup, []string{billingTopic})
	require.NoError(t, err)
	for batch, err := range g.Batches(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, batch.CommitAt(t.Context(), batch.First()+1))
		break
	}
}
