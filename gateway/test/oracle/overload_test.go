//go:build clients

package oracle

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/faultnet"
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
	var proxies []*faultnet.Proxy
	var relays []string
	for _, node := range c.nodes {
		p, err := faultnet.Start(node.Client, 0, nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, p.Close()) })
		proxies, relays = append(proxies, p), append(relays, p.Addr())
	}
	setLinks := func(s faultnet.Stream) {
		for _, p := range proxies {
			p.Set(faultnet.Faults{Up: s, Down: s})
		}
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

	setLinks(faultnet.Stream{End: faultnet.Hole})
	began := time.Now()
	writeEachPartition(t, running)
	writeEachPartition(t, login.client(t))
	t.Logf("a running and a new producer have written all %d partitions after %.1f s", measuredPartitions, time.Since(began).Seconds())
	require.False(t, isReady(t, victim))

	setLinks(faultnet.Stream{})
	awaitBothGateways()
}

func isReady(t *testing.T, gateway *system.Server) bool {
	response, err := http.Get("http://" + gateway.HTTP + "/readyz")
	require.NoError(t, err)
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}
