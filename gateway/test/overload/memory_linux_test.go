package overload

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var fullTime = flag.Duration("full.time", 20*time.Second, "how long everything stays full")

func TestFullMemory(t *testing.T) {
	if os.Getenv("MILLRACE_OVERLOAD") == "" {
		t.Skip("make overload runs it")
	}
	layouts := []struct {
		name  string
		start func(*servers)
	}{
		{"broker", (*servers).startBroker},
		{"gateway", (*servers).startGateway},
		{"one-process", (*servers).startOneProcess},
		{"cluster", (*servers).startCluster},
	}
	for _, mib := range []int64{256, 1024} {
		for _, layout := range layouts {
			t.Run(fmt.Sprintf("%d/%s", mib, layout.name), func(t *testing.T) {
				s := &servers{t: t, memory: mib << 20}
				layout.start(s)
				fillEverything(s)
			})
		}
	}
}

func fillEverything(s *servers) {
	ctx, stop := context.WithCancel(s.t.Context())
	l := &load{servers: s, ctx: ctx, value: randomText(largeMessage), successes: map[string]int{}}
	defer l.running.Wait()
	defer stop()
	l.createTopics()
	l.fillState("ids")
	l.fillState("more-ids")
	s.t.Log("the state is full")
	l.workSmallJobs()

	large := 4 + int(s.memory>>28)
	l.moveMessages("large", largeMessage, large)
	l.moveMessages("medium", mediumMessage, 2*large)
	if s.gateway != nil {
		l.moveKafkaMessages("large", largeMessage, large)
		l.moveKafkaMessages("medium", mediumMessage, 2*large)
		l.moveSQSMessages("sqs-busy", 2*large)
		l.fillClients(l.sqsRequest("ReceiveMessage", "sqs-idle", `"WaitTimeSeconds":20`), s.clientRefusals(s.gateway))
	}
	l.fillClients(l.topicRequest(http.MethodPost, "idle/queues/q/receive?wait=5m", nil), s.clientRefusals(s.node))

	s.t.Log("the memory for clients is full")
	before := l.counts()
	s.watch(*fullTime)
	s.requireOperatorSeesWhy()
	system.Await(s.t, "a connected worker to finish a job", func() bool { return l.counts()["small job"] > before["small job"] })
	during := l.counts()
	for kind := range during {
		during[kind] -= before[kind]
	}
	s.t.Logf("succeeded while everything was full: %v", during)

	stop()
	l.running.Wait()
	l.ctx = s.t.Context()
	system.Await(s.t, "room for a large message after the load", func() bool {
		return l.call(l.topicRequest(http.MethodPost, "large/messages", l.value), 100*time.Millisecond) > 0
	})
	for _, server := range s.all {
		system.Await(s.t, "all buffers to be returned", func() bool { return s.metrics(server)["buffer_memory_bytes"] < mediumMessage })
	}
}

// randomText returns letters that compress badly.
func randomText(size int) []byte {
	text := make([]byte, size)
	random := rand.New(rand.NewPCG(1, 2))
	for i := range text {
		text[i] = 'a' + byte(random.IntN(26))
	}
	return text
}

func (l *load) createTopics() {
	c := l.open()
	for _, topic := range []string{"ids", "more-ids"} {
		_, err := c.EnsureTopic(l.ctx, topic, client.TopicPartitions(12))
		require.NoError(l.t, err)
	}
	for _, topic := range []string{"large", "medium", "small", "idle"} {
		_, err := c.EnsureTopic(l.ctx, topic, client.TopicPartitions(3), client.TopicMaxMessageBytes(largeMessage+mediumMessage),
			client.TopicSegmentBytes(64<<20), client.TopicRetentionBytes(256<<20))
		require.NoError(l.t, err)
		q, err := c.Queue(topic, "q")
		require.NoError(l.t, err)
		_, err = q.Ensure(l.ctx)
		require.NoError(l.t, err)
	}
	for range 3 {
		require.Positive(l.t, l.call(l.topicRequest(http.MethodPost, "large/messages", l.value), 0))
	}
	if l.gateway != nil {
		require.Positive(l.t, l.call(l.sqsRequest("CreateQueue", "sqs-idle", ""), 0))
		require.Positive(l.t, l.call(l.sqsRequest("CreateQueue", "sqs-busy", ""), 0))
	}
}

// workSmallJobs connects a producer and a worker, which have to go on whatever the other clients do.
func (l *load) workSmallJobs() {
	p := l.producer()
	l.repeat(1, "small publish", func() bool {
		_, err := p.Send(l.ctx, client.Message{Topic: "small", Value: []byte("job")})
		return err == nil
	})
	q, err := l.open().Queue("small", "q")
	require.NoError(l.t, err)
	l.running.Go(func() {
		for d, err := range q.Deliveries(l.ctx) {
			if err == nil && d.Ack(l.ctx) == nil {
				l.count("small job")
			}
		}
	})
	system.Await(l.t, "the first job", func() bool { return l.counts()["small job"] > 0 })
}

func (s *servers) clientRefusals(server *system.Server) func() int64 {
	return func() int64 { return s.metrics(server)["client_memory_refusals_total"] }
}

// watch requires that all processes keep running within their limit, and logs the highest use that it has seen.
func (s *servers) watch(d time.Duration) {
	peaks := make([]struct{ resident, state, clients, buffers int64 }, len(s.all))
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		for i, server := range s.all {
			m, p := s.metrics(server), &peaks[i]
			p.resident = max(p.resident, s.resident(server)>>20)
			p.state = max(p.state, m["state_bytes"]>>20)
			p.clients = max(p.clients, m["client_memory_bytes"]>>20)
			p.buffers = max(p.buffers, m["buffer_memory_bytes"]>>20)
		}
	}
	for i, server := range s.all {
		s.t.Logf("process %d, peaks in MiB: %+v; messages refused: %d", i+1, peaks[i], s.metrics(server)["buffer_memory_refusals_total"])
		require.Less(s.t, peaks[i].resident, s.memory>>20)
	}
}

func (s *servers) requireOperatorSeesWhy() {
	const reason = "refused for lack of memory"
	status, body := s.get(s.node, "/healthz")
	require.Equal(s.t, http.StatusServiceUnavailable, status)
	require.Contains(s.t, body, reason)

	cmd := exec.Command(s.program("millrace"), "health", "--addr", s.node.Client)
	if s.passwordFile != "" {
		cmd.Args = append(cmd.Args, "--user", adminUser, "--password-file", s.passwordFile)
	}
	out, err := cmd.CombinedOutput()
	require.Error(s.t, err)
	require.Contains(s.t, string(out), reason)

	jar, err := cookiejar.New(nil)
	require.NoError(s.t, err)
	browser := &http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}
	console := func(method, path, body string) string {
		r, err := http.NewRequest(method, "http://"+s.node.API+path, strings.NewReader(body))
		require.NoError(s.t, err)
		r.Header.Set("X-Requested-With", "millrace-console")
		r.Header.Set("Content-Type", "application/json")
		response, err := browser.Do(r)
		require.NoError(s.t, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(s.t, err)
		require.Equal(s.t, http.StatusOK, response.StatusCode, "%s: %s", path, text)
		return string(text)
	}
	console(http.MethodGet, "/", "")
	console(http.MethodPost, "/v1/login", fmt.Sprintf(`{"user":%q,"password":%q}`, adminUser, adminPassword))
	console(http.MethodGet, "/v1/topics", "")
	require.Contains(s.t, console(http.MethodGet, "/v1/health", ""), reason)

	if s.gateway != nil && s.gateway != s.node {
		system.Await(s.t, "the gateway to log the reason", func() bool { return strings.Contains(s.gateway.Stderr.String(), reason) })
	}
}
