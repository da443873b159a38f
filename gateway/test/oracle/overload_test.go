//go:build clients

package oracle

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const measuredPartitions = 12

// startMeasuredCluster runs millrace, or Kafka with the flag -kafka, and creates outputTopic.
func startMeasuredCluster(t *testing.T) *cluster {
	if !*faults {
		t.Skip("a measurement: pass -faults")
	}
	start := startCluster
	if *onKafka {
		start = startKafkaCluster
	}
	c := start(t)
	client := c.login(t, "admin", adminPassword).client(t)
	_, err := kadm.NewClient(client).CreateTopic(patient(t), measuredPartitions, 3, nil, outputTopic)
	require.NoError(t, err)
	writeEachPartition(t, client)
	return c
}

func recordForEachPartition() (records []*kgo.Record) {
	for partition := range int32(measuredPartitions) {
		records = append(records, &kgo.Record{Topic: outputTopic, Partition: partition})
	}
	return records
}

func writeEachPartition(t *testing.T, producer *kgo.Client) {
	ctx := patient(t)
	defer context.AfterFunc(ctx, producer.Close)() // a record that was sent outlives its context
	require.NoError(t, producer.ProduceSync(ctx, recordForEachPartition()...).FirstErr())
}

func TestOverloadOfProducersThatLogIn(t *testing.T) {
	const (
		producers = "50"
		cores     = 0.25
	)
	c := startMeasuredCluster(t)
	python := system.Tool(t, confluentPython)
	args := append([]string{"testdata/many_producers.py", producers, "bootstrap.servers=" + c.gateway}, c.librdkafkaLogin()...)
	began := time.Now()
	cmd, started := system.ConfinedCommand(t, system.Limits{Cores: cores}, python, args...)
	p := system.Start(t, cmd)
	started(p)
	require.Zero(t, p.Wait(t), &p.Stderr)
	t.Logf("%s SCRAM producers on %v cores have published after %.1f s", producers, cores, time.Since(began).Seconds())
	require.Empty(t, p.Stdout.String(), "failed attempts")
}

func TestOverloadOfAGatewayThatCannotServe(t *testing.T) {
	c := startMeasuredCluster(t)
	var lost atomic.Bool
	var relays []string
	for _, node := range c.nodes {
		relays = append(relays, startRelay(t, node.Client, &lost))
	}
	victim := c.gateways[1]
	victim.Kill()
	victim.Cmd.Args[slices.Index(victim.Cmd.Args, "--addr")+1] = strings.Join(relays, ",")
	victim.Cmd.Args = slices.Insert(victim.Cmd.Args, 1, "--http", anyPort)
	restart(t, victim)

	login := c.login(t, "admin", adminPassword)
	awaitBothGateways := func() {
		admin := kadm.NewClient(login.client(t))
		system.Await(t, "both gateways", func() bool {
			brokers, err := admin.ListBrokers(patient(t))
			return err == nil && len(brokers) == 2 && isReady(t, victim)
		})
	}
	awaitBothGateways()
	running := login.client(t)
	writeEachPartition(t, running)

	lost.Store(true)
	began := time.Now()
	writeEachPartition(t, running)
	writeEachPartition(t, login.client(t))
	t.Logf("a running and a new producer have written all %d partitions after %.1f s", measuredPartitions, time.Since(began).Seconds())
	require.False(t, isReady(t, victim))

	lost.Store(false)
	awaitBothGateways()
}

func isReady(t *testing.T, gateway *system.Server) bool {
	response, err := http.Get("http://" + gateway.HTTP + "/readyz")
	require.NoError(t, err)
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// startRelay returns an address that leads to target. While lost is set, it discards the bytes of both directions.
func startRelay(t *testing.T, target string, lost *atomic.Bool) string {
	listener, err := net.Listen("tcp", anyPort)
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	relay := func(to, from net.Conn) {
		defer to.Close()
		_, _ = io.Copy(lossyWriter{to, lost}, from) // it ends with either connection
	}
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				in.Close()
				continue
			}
			go relay(in, out)
			go relay(out, in)
		}
	}()
	return listener.Addr().String()
}

type lossyWriter struct {
	to   io.Writer
	lost *atomic.Bool
}

func (w lossyWriter) Write(p []byte) (int, error) {
	if w.lost.Load() {
		return len(p), nil
	}
	return w.to.Write(p)
}
