//go:build clients

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// kafkaClient is a script in testdata that uses one client with its default options. Its arguments are one of:
//
//	produce CODEC   publish the lines of stdin
//	consume N       print N values as a member of the group "readers", commit and leave
//	transact        publish the lines of stdin in a transaction, and then abort another unless it is kcat
//	commit_up_to N  confluent-kafka only: poll until the group has committed the offset N in partition 0
//
// The environment is a target.
type kafkaClient struct {
	name, needs, interpreter, script string
	codecs                           []string
	transactions                     bool
}

// The Python environments that .ci/tools installs.
const (
	currentPython = "../../../bin/tools/.confluent/bin/python3"
	oldPython     = "../../../bin/tools/.old-clients/bin/python3"
)

var (
	allCodecs = []string{"none", "gzip", "snappy", "lz4", "zstd"}

	kcat        = kafkaClient{"kcat", "kcat", "bash", "kcat.sh", allCodecs, true}
	confluent   = kafkaClient{"confluent-kafka", oldPython, oldPython, "with_confluent.py", allCodecs, true}
	current     = kafkaClient{"current-confluent-kafka", currentPython, currentPython, "with_confluent.py", allCodecs, true}
	kafkaPython = kafkaClient{"kafka-python", oldPython, oldPython, "with_kafka_python.py", allCodecs, false}
	kafkaJS     = kafkaClient{"kafkajs", "node", "node", "with_kafkajs.js", allCodecs[:2], true} // it has no other codec built in
)

// target is where a client connects. With a mechanism, it logs in as admin.
type target struct{ addr, topic, ca, mechanism, secret string }

func (c kafkaClient) start(t *testing.T, to target, values []string, args ...string) *system.Process {
	system.Tool(t, c.needs)
	cmd := exec.Command(c.interpreter, append([]string{"testdata/" + c.script}, args...)...)
	cmd.Env = []string{"ADDR=" + to.addr, "TOPIC=" + to.topic, "CA=" + to.ca, "MECHANISM=" + to.mechanism, "SECRET=" + to.secret}
	cmd.Stdin = strings.NewReader(strings.Join(values, "\n") + "\n")
	return system.Start(t, cmd)
}

// produce publishes 20 new values that compress well, and returns them.
func (c kafkaClient) produce(t *testing.T, to target, codec string) (values []string) {
	t.Helper()
	for i := range 20 {
		values = append(values, fmt.Sprintf("%s-%d-%s", codec, i, strings.Repeat("x", 100)))
	}
	p := c.start(t, to, values, "produce", codec)
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	require.NotContains(t, p.Stderr.String(), "not compressing", "librdkafka judges the codecs by the API versions")
	return values
}

func (c kafkaClient) consume(t *testing.T, from target, n int) []string {
	t.Helper()
	p := c.start(t, from, nil, "consume", strconv.Itoa(n))
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	return strings.Fields(p.Stdout.String())
}

func eachClient(t *testing.T, test func(*testing.T, kafkaClient)) {
	t.Parallel()
	for _, c := range []kafkaClient{kcat, confluent, current, kafkaPython, kafkaJS} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

func TestClientsPublishWithEveryCodecAndResumeAsAGroup(t *testing.T) {
	eachClient(t, func(t *testing.T, c kafkaClient) {
		g := startGateway(t, "dev")
		millrace(t, "topics", "create", "orders", "--partitions", "3", "--addr", g.Client)
		to := target{addr: g.Kafka, topic: "orders"}
		var sent []string
		for _, codec := range c.codecs[1:] {
			sent = append(sent, c.produce(t, to, codec)...)
		}
		require.ElementsMatch(t, sent, strings.Fields(millrace(t, "consume", "orders", "--from", "start", "--addr", g.Client)))
		require.ElementsMatch(t, sent, c.consume(t, to, len(sent)))

		later := c.produce(t, to, "none")
		require.ElementsMatch(t, later, c.consume(t, to, len(later)), "the group resumes at its commits")
	})
}

func TestClientsLogIn(t *testing.T) {
	eachClient(t, func(t *testing.T, c kafkaClient) {
		broker := startBroker(t, "--auth", "on")
		token := millrace(t, "user", "token", "admin", "--addr", broker.Client, "--user", "admin", "--password-file", writeFile(t, password))
		cert, key := certificate(t, "gateway")
		plain := startGateway(t, "--addr", broker.Client).Kafka
		encrypted := startGateway(t, "--addr", broker.Client, "--listen-cert", cert, "--listen-key", key).Kafka
		for _, to := range []target{
			{plain, "scram", "", "SCRAM-SHA-256", password},
			{encrypted, "password", cert, "PLAIN", password},
			{encrypted, "token", cert, "PLAIN", token},
		} {
			sent := c.produce(t, to, "none")
			require.ElementsMatch(t, sent, c.consume(t, to, len(sent)), to.topic)
		}
	})
}

func TestClientsCommitAndAbortTransactions(t *testing.T) {
	eachClient(t, func(t *testing.T, c kafkaClient) {
		if !c.transactions {
			t.Skip("the client has no transactions")
		}
		g := startGateway(t, "dev")
		millrace(t, "topics", "create", "orders", "--partitions", "1", "--addr", g.Client)
		to, sent := target{addr: g.Kafka, topic: "orders"}, []string{"first", "second"}
		for _, value := range sent {
			p := c.start(t, to, []string{value}, "transact")
			require.Zero(t, p.Wait(t), "%s", &p.Stderr)
		}
		require.Equal(t, sent, c.consume(t, to, len(sent)))
		if c.script == confluent.script {
			p := c.start(t, to, nil, "commit_up_to", "4")
			require.Zero(t, p.Wait(t), "the group does not commit past aborted messages: %s", &p.Stderr)
		}
	})
}

// The manual's example: kcat publishes, a Python group reads, a Go worker takes the same messages as jobs, and the
// API of the console shows their traces and the group's lag.
func TestClientsShareMessagesWithAGoWorker(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "dev")
	to := target{addr: g.Kafka, topic: "orders"}
	sent := kcat.produce(t, to, "none")
	require.Equal(t, sent[:15], confluent.consume(t, to, 15))

	c, err := client.Open(t.Context(), g.Client)
	require.NoError(t, err)
	defer c.Close()
	q, err := c.Queue("orders", "workers")
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), system.Patience)
	defer stop()
	var mu sync.Mutex
	var jobs []string
	require.NoError(t, q.Work(ctx, 4, func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		if jobs = append(jobs, string(d.Value)); len(jobs) == len(sent) {
			stop()
		}
		return nil
	}))
	require.ElementsMatch(t, sent, jobs)

	_, trace := get(t, g.API, "/v1/topics/orders/trace?partition=0&offset=0")
	for _, word := range []string{"PUBLISHED", "workers", "ACKED"} {
		require.Contains(t, trace, word)
	}
	var group struct{ Lag int }
	_, body := get(t, g.API, "/v1/groups/readers")
	require.NoError(t, json.Unmarshal([]byte(body), &group))
	require.Equal(t, 5, group.Lag, body)
}
