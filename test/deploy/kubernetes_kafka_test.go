//go:build kubernetes

package deploy

import (
	"crypto/rand"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The bootstrap addresses of Kafka clients.
const (
	separateGateways = "millrace-gateway:9092"
	gatewaysInNodes  = "millrace:9092"
)

// runGatewaysInTheNodes moves the Kafka clients from separate gateways into the nodes, operates the cluster under them,
// and moves them back.
func (o *operator) runGatewaysInTheNodes(t *testing.T) {
	commands := manual(t, "deployment.md", "Move the gateways into the nodes")
	require.Len(t, commands, 2)
	turnOn, removeSeparate := commands[0], commands[1]

	t.Log("turning them on, under clients of the separate gateways")
	o.underLoad(t, func() { o.sh(t, turnOn) })
	o.bootstrap = gatewaysInNodes
	o.awaitBrokers(t, 3)
	o.sh(t, removeSeparate)

	t.Log("a rolling update")
	o.sh(t, "docker build -t registry.example.com/millrace:3")
	o.underGroupAndLoad(t, func() {
		o.sh(t, strings.ReplaceAll(manual(t, "deployment.md", "Update the pods")[0], "image.tag=2", "image.tag=3"))
		require.Equal(t, strings.Repeat("registry.example.com/millrace:3\n", 3), nodePods(t, "{.spec.containers[0].image}"))
		o.awaitBrokers(t, 3)
	})

	t.Log("renewing certificates, and scaling")
	o.underGroupAndLoad(t, func() {
		before := processes(t)
		o.follow(t, "deployment.md", "Renew the certificates")
		o.upgrade(t, "--set replicas=4")
		o.requireCluster(t, 4)
		o.awaitBrokers(t, 4)
		for i := range 4 {
			o.awaitCertificate(t, nodeGateway(i), "tls")
		}
		o.sh(t, strings.NewReplacer("millrace-4", "millrace-3", "=4", "=3").Replace(manual(t, "deployment.md", "Scale down")[0]))
		o.requireCluster(t, 3)
		o.awaitBrokers(t, 3)
		require.Equal(t, before, processes(t))
	})

	t.Log("moving back")
	o.upgrade(t, "--set gateway.enabled=true")
	o.bootstrap = separateGateways
	o.underLoad(t, func() { o.upgrade(t, "--set gateway.inNodes=false") })
}

func nodeGateway(pod int) string {
	return fmt.Sprintf("millrace-%d.millrace-nodes.default.svc.cluster.local:9092", pod)
}

// awaitBrokers waits until the gateway in each of n nodes lists exactly those n as Kafka's brokers.
func (o *operator) awaitBrokers(t *testing.T, n int) {
	for i := range n {
		eventually(t, fmt.Sprint(nodeGateway(i), " to list ", n, " brokers"), func() bool {
			listed, err := exec.Command("kcat", secureKcat(o.authority(), o.password(t), "-L", "-b", nodeGateway(i))...).Output()
			return err == nil && len(brokersIn(string(listed))) == n
		})
	}
}

// underGroupAndLoad is underLoad with a Kafka group of two members, which must read every confirmed message without an error.
func (o *operator) underGroupAndLoad(t *testing.T, procedure func()) {
	group := "group-" + rand.Text()
	var members []publisher
	for i := range 2 {
		members = append(members, o.runPython(t, fmt.Sprint("member ", i), ".confluent", "testdata/kubernetes-consumer.py", group))
	}
	var ages map[string][]float64 // of each value at each delivery, in seconds
	hasReadAll := func() bool {
		ages = map[string][]float64{}
		for _, m := range members {
			for line := range strings.Lines(m.report.String()) {
				var value string
				var age float64
				if _, err := fmt.Sscanf(line, "ok %s %g\n", &value, &age); err == nil {
					ages[value] = append(ages[value], age)
				}
			}
		}
		return !slices.ContainsFunc(o.confirmed, func(value string) bool { return ages[value] == nil })
	}
	eventually(t, "the group to read the earlier messages", hasReadAll)
	earlier := len(o.confirmed)
	o.underLoad(t, procedure)
	eventually(t, "the group to read all messages", hasReadAll)
	for _, m := range members {
		m.stop()
		require.NotContains(t, m.report.String(), "failed")
		require.NotEmpty(t, m.report.String(), "%s has had partitions", m.name)
	}

	var slowest float64
	var repeated int
	for _, value := range o.confirmed[earlier:] {
		slowest = max(slowest, slices.Min(ages[value]))
		repeated += len(ages[value]) - 1
	}
	t.Logf("group: %d messages read, the slowest %.1f s after its publish began; %d repeated", len(o.confirmed)-earlier, slowest, repeated)
}
