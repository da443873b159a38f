//go:build kubernetes

package deploy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	loadTopic = "sales"
	loadPause = 50 * time.Millisecond
)

// publisher is a client that publishes one message after the other through the chart's Services.
type publisher struct {
	name   string
	report *system.Output // a line for each publish: "ok VALUE SECONDS" or "failed VALUE REASON"
	stop   func()         // waits for the outcome of the last publish
}

// underLoad runs a procedure while Go, Python and Kafka clients publish. No publish may fail, and the topic must then
// have each message that was ever confirmed exactly once.
func (o *operator) underLoad(t *testing.T, procedure func()) {
	publishers := []publisher{o.publishInGo(t), o.publishInPython(t, "python", ".python"), o.publishInPython(t, "kafka", ".confluent")}
	awaitPublishes(t, publishers)
	procedure()
	awaitPublishes(t, publishers)
	for _, p := range publishers {
		p.stop()
		o.confirmed = append(o.confirmed, p.confirmed(t)...)
	}
	o.requireConfirmed(t, loadTopic)
}

// confirmed returns the values that were published, and fails the test for the others.
func (p publisher) confirmed(t *testing.T) (values []string) {
	var slowest float64
	var slowestNumber int
	for line := range strings.Lines(p.report.String()) {
		var value string
		var seconds float64
		if _, err := fmt.Sscanf(line, "ok %s %g", &value, &seconds); err != nil {
			t.Errorf("%s: %s", p.name, line)
			continue
		}
		values = append(values, value)
		if seconds > slowest {
			slowest, slowestNumber = seconds, len(values)
		}
	}
	t.Logf("%s: %d publishes confirmed, the slowest (number %d) after %.1f s", p.name, len(values), slowestNumber, slowest)
	return values
}

// awaitPublishes waits until each publisher has made some more.
func awaitPublishes(t *testing.T, publishers []publisher) {
	for _, p := range publishers {
		count := func() int { return strings.Count(p.report.String(), "\n") }
		want := count() + 10
		eventually(t, p.name+" to publish", func() bool { return count() >= want })
	}
}

// requireConfirmed checks that a topic has every confirmed message once.
func (o *operator) requireConfirmed(t *testing.T, topic string) {
	stored := map[string]int{}
	for record, err := range o.connect(t).Read(t.Context(), topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		stored[string(record.Value)]++
	}
	require.NotEmpty(t, o.confirmed)
	for _, value := range o.confirmed {
		require.Equal(t, 1, stored[value], "copies of %s in %s", value, topic)
	}
}

func (o *operator) authority() string { return o.dir + "/prod/client/ca.crt" }

func (o *operator) password(t *testing.T) string {
	return strings.TrimSpace(read(t, o.dir+"/prod/client/admin-password"))
}

func (o *operator) trust(t *testing.T) *tls.Config {
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM([]byte(read(t, o.authority()))))
	return &tls.Config{RootCAs: roots}
}

// connect waits until the Service leads to a node.
func (o *operator) connect(t *testing.T) (c *client.Client) {
	eventually(t, "the Service", func() bool {
		var err error
		if c, err = client.Open(t.Context(), "millrace:7654", client.TLS(o.trust(t)), client.User("admin", o.password(t))); err != nil {
			t.Log(err)
		}
		return err == nil
	})
	t.Cleanup(func() { c.Close() })
	return c
}

func (o *operator) publishInGo(t *testing.T) publisher {
	producer, err := o.connect(t).NewProducer()
	require.NoError(t, err)
	report, prefix := &system.Output{}, "go-"+rand.Text()
	stopped, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; stopped.Err() == nil; i++ {
			value, start := fmt.Append(nil, prefix, i), time.Now()
			if _, err := producer.Send(t.Context(), client.Message{Topic: loadTopic, Key: value, Value: value}); err != nil {
				fmt.Fprintf(report, "failed %s %q\n", value, err)
			} else {
				fmt.Fprintf(report, "ok %s %g\n", value, time.Since(start).Seconds())
			}
			time.Sleep(loadPause)
		}
	})
	return publisher{name: "go", report: report, stop: func() {
		stop()
		running.Wait()
	}}
}

// publishInPython runs one of the script's clients in an environment of .ci/tools.
func (o *operator) publishInPython(t *testing.T, name, environment string) publisher {
	return o.runPython(t, name, environment, "testdata/kubernetes-publisher.py", name, name+"-"+rand.Text())
}

// runPython starts a script that reports as a publisher does, and stops when its input ends.
func (o *operator) runPython(t *testing.T, name, environment string, script ...string) publisher {
	cmd := exec.Command("../../bin/tools/"+environment+"/bin/python3", append([]string{"-B"}, script...)...)
	cmd.Env = []string{"PYTHONPATH=../../client/python", "AUTHORITY=" + o.authority(), "PASSWORD=" + o.password(t), "MILLRACE_TOKEN=" + o.token,
		"BOOTSTRAP=" + o.bootstrap}
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	p := system.Start(t, cmd)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s:\n%s", name, &p.Stderr)
		}
	})
	return publisher{name: name, report: &p.Stdout, stop: func() {
		require.NoError(t, input.Close())
		require.Zero(t, p.Wait(t))
	}}
}
