package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	nethttp "net/http"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/promtest"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// fixture is a server, and the broker that it tells of once that is attached.
type fixture struct {
	*Server
	t      *testing.T
	meters *metrics.Meters
	client *nethttp.Client
}

// begin starts a server without a broker.
func begin(t *testing.T, o Options) *fixture {
	t.Helper()
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	if o.Meters == nil {
		o.Meters = metrics.NewMeters()
	}
	o.Version, o.Revision, o.GoVersion = "1.2.3", "abc", runtime.Version()
	f := &fixture{Start(l, o), t, o.Meters, &nethttp.Client{Transport: &nethttp.Transport{DialContext: memnet.Dial}}}
	t.Cleanup(func() {
		f.client.CloseIdleConnections()
		require.NoError(t, f.Close())
	})
	return f
}

// launch starts a broker and attaches it.
func launch(t *testing.T, o Options) (*fixture, *brokertest.Broker) {
	t.Helper()
	f := begin(t, o)
	g, err := guard.Open(vfs.NewMem(), func() int64 { return 0 }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	b := testenv.Start(t, brokertest.Options{
		Broker: func(b *broker.Options) { b.Meters = f.meters },
		Server: func(s *server.Options) { s.Meters, s.Guard = f.meters, g },
	})
	f.Attach(b.Broker, b.Server)
	t.Cleanup(f.Detach)
	return f, b
}

// get asks for a path and returns code and body.
func (f *fixture) get(path string) (int, string) {
	f.t.Helper()
	r, err := f.client.Get("http://" + f.Addr() + path)
	require.NoError(f.t, err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	require.NoError(f.t, err)
	return r.StatusCode, string(body)
}

// numbers scrapes, strictly.
func (f *fixture) numbers(path string) promtest.Text {
	f.t.Helper()
	code, body := f.get(path)
	require.Equal(f.t, nethttp.StatusOK, code, body)
	text, err := promtest.Parse(body)
	require.NoError(f.t, err)
	return text
}

func (f *fixture) requireValue(text promtest.Text, want float64, name string, labels ...string) {
	f.t.Helper()
	require.Equal(f.t, want, text.Value(name, labels...), "%s %v", name, labels)
}

// send publishes values to a topic.
func send(t *testing.T, c *client.Client, topic string, n int, change func(*client.Message)) {
	t.Helper()
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range n {
		m := client.Message{Topic: topic, Value: fmt.Appendf(nil, "value %d", i)}
		if change != nil {
			change(&m)
		}
		_, err := p.Send(context.Background(), m)
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(context.Background()))
}

func open(t *testing.T, addr string) *client.Client {
	t.Helper()
	c, err := client.Open(context.Background(), addr, client.Dialer(memnet.Dial))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

func TestEveryFamilyHasOneSource(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, b := launch(t, Options{})
		stats := map[string]bool{}
		for _, it := range b.Server.Stats() {
			require.False(t, stats[it.Name], "%s stands twice in STATS", it.Name)
			stats[it.Name] = true
		}
		families := metrics.Families()
		for _, f := range families {
			_, written := sources[f]
			require.NotEqual(t, f.Stat != "", written, f.Name)
			if f.Stat != "" && !strings.HasPrefix(f.Stat, "cluster_") { // only members have those; package cluster tests them
				require.True(t, stats[f.Stat], "%s is to be the number %s of STATS, which there is not", f.Name, f.Stat)
			}
		}
		known := map[*metrics.Family]bool{}
		for _, f := range families {
			known[f] = true
		}
		for f := range sources {
			require.True(t, known[f], f.Name)
		}
	})
}

// busy makes a broker do a little of everything.
func busy(t *testing.T, b *brokertest.Broker) {
	t.Helper()
	ctx, c := context.Background(), open(t, b.Addr())
	_, err := c.CreateTopic(ctx, "orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, false)
	require.NoError(t, err)
	send(t, c, "orders", 60, nil)
	for partition := range uint32(3) {
		require.NoError(t, c.CommitGroup(ctx, "billing", "orders", map[uint32]uint64{partition: 0}))
	}
	n := 0
	for _, err := range c.Read(ctx, "orders", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		n++
	}
	require.Equal(t, 60, n)
	_, err = c.CreateSubscription(ctx, "emails", protocol.SubscriptionSpec{Name: "mailer"}, true)
	if err != nil {
		send(t, c, "emails", 0, nil)
	}
	require.NoError(t, err)
	send(t, c, "emails", 10, func(m *client.Message) { m.Lane = client.High })
	send(t, c, "emails", 2, func(m *client.Message) { m.Delay = time.Hour })
	send(t, c, "emails", 3, func(m *client.Message) { m.Delay = 20 * time.Millisecond })
	q, err := c.Queue("emails", "mailer", client.BeginAt(protocol.Start))
	require.NoError(t, err)
	work, done := context.WithCancel(ctx)
	acked := 0
	require.NoError(t, q.Work(work, 1, func(_ context.Context, d *client.Delivery) error {
		if acked++; acked == 7 {
			defer done()
		}
		return nil
	}))
	testenv.Sleep(0) // until the broker has seen the worker leave
}

// awaitFired waits until what busy delayed is in the stream, visible, and in the numbers.
func (f *fixture) awaitFired() {
	f.t.Helper()
	testenv.Sleep(time.Second)
	f.requireValue(f.numbers("/metrics?detail=total"), 3, "millrace_delay_fired_total")
}

func TestNumbersAreThoseOfTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		began := float64(time.Now().Unix())
		f, b := launch(t, Options{})
		busy(t, b)
		f.awaitFired()
		text := f.numbers("/metrics")
		f.requireValue(text, 1, "millrace_build_info", "version", "1.2.3", "revision", "abc", "goversion", runtime.Version())
		f.requireValue(text, 1, "millrace_ready")
		f.requireValue(text, 73, "millrace_topic_records_total", "direction", "in")
		f.requireValue(text, 73, "millrace_topic_log_end_offset")
		require.GreaterOrEqual(t, text.Value("millrace_topic_records_total", "direction", "out"), 67.0)
		require.Equal(t, text.Value("millrace_topic_bytes_total", "direction", "out"),
			text.Value("millrace_network_bytes_total", "direction", "out", "path", "sendfile")+float64(statOf(b, "bytes_copied")))
		f.requireValue(text, 60, "millrace_group_lag_records")
		require.Greater(t, text.Value("millrace_group_lag_seconds"), 0.0)
		f.requireValue(text, 2, "millrace_delay_scheduled")
		f.requireValue(text, 3, "millrace_delay_fire_error_seconds_count")
		f.requireValue(text, 13, "millrace_queue_accepted_records")
		sum := 0.0
		for _, s := range text["millrace_queue_records"].Samples {
			sum += s.Value
		}
		require.Equal(t, 13.0, sum, "the account is balanced")
		require.GreaterOrEqual(t, text.Value("millrace_queue_records", "state", "acked"), 7.0)
		require.Equal(t, text.Value("millrace_queue_acks_total"), text.Value("millrace_queue_records", "state", "acked"))
		require.GreaterOrEqual(t, text.Value("millrace_queue_oldest_ready_timestamp_seconds"), began)
		require.Greater(t, text.Value("millrace_requests_total", "op", "PRODUCE", "code", "OK"), 0.0)
		require.InDelta(t, 70.0/8, text.Value("millrace_storage_append_duration_seconds_count"), 3, "one of eight is timed")
		require.Greater(t, text.Value("millrace_batch_records_count"), 0.0)
		f.requireValue(text, 10, "millrace_priority_records_total", "lane", "high")
		f.requireValue(text, 63, "millrace_priority_records_total", "lane", "normal")
		require.Greater(t, text.Value("millrace_queue_processing_duration_seconds_count"), 0.0)
		require.Greater(t, text.Value("millrace_storage_fsync_frames_sum"), 70.0)
		require.GreaterOrEqual(t, text.Value("millrace_storage_last_fsync_timestamp_seconds"), began)
		f.requireValue(text, 0, "millrace_metrics_dropped_series")
		require.Greater(t, text.Value("process_resident_memory_bytes"), 1e6)
		require.Greater(t, text.Value("process_open_fds"), 3.0)
	})
}

func TestHandOversAndLookupsAreCounted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{})
		c := open(t, b.Addr())
		send(t, c, "orders", 3, nil)
		g, err := c.JoinGroup("billing", []string{"orders"})
		require.NoError(t, err)
		for _, err := range g.Batches(t.Context()) {
			require.NoError(t, err)
			break
		}
		text := f.numbers("/metrics")
		f.requireValue(text, 1, "millrace_group_moves_total", "outcome", "granted")
		f.requireValue(text, 1, "millrace_group_rebalance_duration_seconds_count")
		require.Positive(t, text.Value("millrace_index_lookups_total", "result", "exact")+text.Value("millrace_index_lookups_total", "result", "scan"))
	})
}

func statOf(b *brokertest.Broker, name string) uint64 {
	s := protocol.Stats{Items: b.Server.Stats()}
	return s.Get(name)
}

func TestDetailTellsOfEachTopicAndTotalsOfAll(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true})
		busy(t, b)
		f.awaitFired()
		total, detail := f.numbers("/metrics?detail=total"), f.numbers("/metrics")
		f.requireValue(detail, 60, "millrace_topic_records_total", "topic", "orders", "direction", "in")
		f.requireValue(detail, 13, "millrace_topic_records_total", "topic", "emails", "direction", "in")
		f.requireValue(detail, 3, "millrace_topic_partitions", "topic", "orders")
		f.requireValue(detail, 60, "millrace_group_lag_records", "group", "billing", "topic", "orders")
		f.requireValue(detail, 13, "millrace_queue_accepted_records", "topic", "emails", "subscription", "mailer")
		f.requireValue(detail, 2, "millrace_delay_scheduled", "topic", "emails")
		for name, family := range total { // what is told of all is the sum of what is told of each
			if !strings.HasPrefix(name, "millrace_topic_") && !strings.HasPrefix(name, "millrace_queue_records") && name != "millrace_group_lag_records" {
				continue
			}
			sums := map[string]float64{}
			for _, s := range detail[name].Samples {
				sums[s.Labels["direction"]+s.Labels["state"]] += s.Value
			}
			for _, s := range family.Samples {
				require.Equal(t, s.Value, sums[s.Labels["direction"]+s.Labels["state"]], "%s %v", name, s.Labels)
			}
		}
		one := f.numbers("/metrics?topic=emails")
		f.requireValue(one, 13, "millrace_topic_records_total", "topic", "emails", "direction", "in")
		require.Len(t, one["millrace_topic_partitions"].Samples, 1)
		require.NoError(t, open(t, b.Addr()).DeleteTopic(context.Background(), "orders"))
		f.requireValue(f.numbers("/metrics?detail=total"), 73, "millrace_topic_records_total", "direction", "in")
		code, _ := f.get("/metrics?detail=all")
		require.Equal(t, nethttp.StatusBadRequest, code)
	})
}

func TestSeriesAreCappedByWholeTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true, MaxSeries: 35})
		for i := range 5 {
			_, err := b.Broker.Create(fmt.Sprintf("topic-%d", i), nil)
			require.NoError(t, err)
		}
		text := f.numbers("/metrics")
		for name, family := range text {
			topics := map[string]bool{}
			for _, s := range family.Samples {
				topics[s.Labels["topic"]] = true
			}
			delete(topics, "")
			if len(topics) > 0 {
				require.Equal(t, map[string]bool{"topic-0": true, "topic-1": true, "topic-2": true}, topics, name)
			}
		}
		f.requireValue(text, 2*seriesOfTopic, "millrace_metrics_dropped_series")
		f.requireValue(f.numbers("/metrics?topic=topic-4"), 1, "millrace_topic_partitions", "topic", "topic-4")
	})
}

func TestPromtoolAcceptsTheNumbersOfABusyBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		promtool := system.Tool(t, "promtool")
		f, b := launch(t, Options{})
		busy(t, b)
		for _, path := range []string{"/metrics", "/metrics?detail=topic"} {
			_, body := f.get(path)
			cmd := exec.Command(promtool, "check", "metrics")
			cmd.Stdin = strings.NewReader(body)
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, string(out))
		}
	})
}

func TestSeriesOfATopicAreCountedRight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{Detail: true})
		busy(t, b)
		text, want := f.numbers("/metrics"), 0
		for _, family := range text {
			for _, s := range family.Samples {
				if s.Labels["topic"] == "emails" {
					want++
				}
			}
		}
		require.Equal(t, want, seriesOfTopic+seriesOfQueue+seriesOfActivity-1, "its time to drain is not known yet")
	})
}

func TestPhasesOfABrokerAreTold(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := begin(t, Options{})
		expect := func(path string, code int, part string) {
			t.Helper()
			got, body := f.get(path)
			require.Equal(t, code, got, body)
			require.Contains(t, body, part)
		}
		expect("/livez", 200, "alive")
		expect("/readyz", 503, "recovering since")
		expect("/syncz", 503, "starting")
		expect("/healthz", 503, `"status": "starting"`)
		expect("/varz", 200, `"version": "1.2.3"`)
		text := f.numbers("/metrics")
		f.requireValue(text, 0, "millrace_ready")
		require.Nil(t, text["millrace_topics"], "nothing is known of the broker yet")

		b := testenv.Start(t)
		f.Attach(b.Broker, b.Server)
		expect("/readyz", 200, "ready")
		expect("/syncz", 200, "standalone")
		expect("/healthz", 200, `"status": "ok"`)
		f.requireValue(f.numbers("/metrics"), 1, "millrace_ready")
		read := text.Value("millrace_config_last_reload_success_timestamp_seconds")
		f.requireValue(text, 1, "millrace_config_last_reload_successful")
		f.Reloaded(false)
		text = f.numbers("/metrics")
		f.requireValue(text, 0, "millrace_config_last_reload_successful")
		f.requireValue(text, read, "millrace_config_last_reload_success_timestamp_seconds")
		testenv.Sleep(time.Second)
		f.Reloaded(true)
		text = f.numbers("/metrics")
		f.requireValue(text, 1, "millrace_config_last_reload_successful")
		require.Greater(t, text.Value("millrace_config_last_reload_success_timestamp_seconds"), read)
		f.Drain()
		expect("/livez", 200, "alive")
		expect("/readyz", 503, "draining")
		text = f.numbers("/metrics")
		f.requireValue(text, 0, "millrace_ready")
		f.requireValue(text, 1, "millrace_draining")
		require.NotNil(t, text["millrace_topics"])
		f.Detach()
		expect("/readyz", 503, "stopped")
		expect("/healthz", 503, `"status": "stopped"`)
		require.Nil(t, f.numbers("/metrics")["millrace_topics"])
	})
}

func TestVarzHasEveryNumberOfStats(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{})
		code, body := f.get("/varz")
		require.Equal(t, 200, code)
		var v vars
		require.NoError(t, json.Unmarshal([]byte(body), &v))
		require.Equal(t, 1, v.Schema)
		require.Equal(t, f.Addr(), v.HTTP)
		require.Equal(t, "ok", v.Status)
		for _, it := range b.Server.Stats() {
			require.Contains(t, v.Stats, it.Name)
		}
		_, list := f.get("/")
		for _, p := range paths {
			require.Contains(t, list, p.path)
		}
		code, _ = f.get("/other")
		require.Equal(t, 404, code)
		code, why := f.get("/v1/topics")
		require.Equal(t, 404, code)
		require.Contains(t, why, "listen.api")
	})
}

func TestNothingIsLeftAfterClose(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		s := Start(l, Options{})
		idle, err := net.Dial("tcp", s.Addr())
		require.NoError(t, err)
		defer idle.Close()
		busy, err := net.Dial("tcp", s.Addr())
		require.NoError(t, err)
		defer busy.Close()
		_, err = io.WriteString(busy, "GET /debug/pprof/profile?seconds=50 HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		running := func(function string) bool { return strings.Contains(stacks(), function+"(") }
		const profile, accept, serve = "net/http/pprof.Profile", "net/http.(*Server).Serve", "net/http.(*conn).serve"
		require.Eventually(t, func() bool { return running(profile) }, time.Minute, time.Millisecond)
		require.True(t, running(accept) && running(serve), "a function was renamed, so the checks below would see nothing")
		require.NoError(t, s.Close())
		require.False(t, running(profile))
		require.False(t, running(accept))
		require.Zero(t, s.open.Load())
		// net/http tells that a connection is closed from its goroutine, which has yet to return.
		require.Eventually(t, func() bool { return !running(serve) }, time.Minute, time.Millisecond)
		_, err = l.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

func stacks() string {
	buf := make([]byte, 1<<20)
	return string(buf[:runtime.Stack(buf, true)])
}

// TestWhoLooksDoesNotKeepTheBrokerFromStopping: many ask for everything while the broker goes and comes. A handler that
// took a lock for reading twice would wait for ever, with one who wants it for writing in between, and this test too.
func TestWhoLooksDoesNotKeepTheBrokerFromStopping(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, b := launch(t, Options{})
		var asked atomic.Int64
		done := make(chan struct{})
		for range 8 {
			go func() {
				for asked.Add(1) < 100 {
					f.get("/varz")
					f.get("/metrics")
					f.get("/readyz")
				}
				done <- struct{}{}
			}()
		}
		for left := 8; left > 0; {
			f.Detach()
			f.Attach(b.Broker, b.Server)
			select {
			case <-done:
				left--
			default:
				runtime.Gosched()
			}
		}
	})
}
