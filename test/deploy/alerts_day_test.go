//go:build alerts

package deploy

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// addLoadBalancer starts HAProxy at the site's address. It checks /readyz for the HTTP API, and only connects to the
// other ports, as most load balancers do by default.
func (s *site) addLoadBalancer() {
	config := "global\n maxconn 200\ndefaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n" +
		" retries 3\n option redispatch 1\n default-server check inter 300ms\n"
	listen := func(port, options string, servers ...*service) {
		config += fmt.Sprintf("listen port%[1]s\n bind %[2]s:%[1]s\n%[3]s", port, s.addr, options)
		for _, server := range servers {
			config += fmt.Sprintf(" server %[1]s %[1]s:%[2]s\n", server.addr, port)
		}
	}
	listen("7654", "", s.nodes...)
	listen("7680", " option httpchk GET /readyz\n default-server port 7655\n", s.nodes...)
	listen("9092", "", s.gateway)
	dir := files(s.t, 0, 0o600, map[string]string{"haproxy.cfg": config})
	system.Start(s.t, exec.Command(system.Tool(s.t, "haproxy"), "-db", "-f", dir+"/haproxy.cfg"))
	s.clientEnv = append(s.clientEnv, "MILLRACE_ADDR="+s.addr)
	system.Await(s.t, "the load balancer", func() bool { return s.shell("$M health --ready").Run() == nil })
}

// checkPorts connects and sends nothing, as TCP probes do. Unlike HAProxy, it completes each connection before it closes
// or resets it.
func (s *site) checkPorts(addrs ...string) {
	reset := false
	s.every(200*time.Millisecond, func() {
		reset = !reset
		for _, addr := range addrs {
			conn, err := net.DialTimeout("tcp", addr, time.Second)
			if err != nil {
				continue
			}
			if reset {
				netutil.ResetOnClose(conn)
			}
			conn.Close()
		}
	})
}

// churn creates and deletes a topic with a queue. It also reads the topic with the given flags.
func (s *site) churn(name, flags string) {
	s.sh(strings.ReplaceAll(`$M topics create NAME -p 3; $M produce NAME x; $M consume NAME --queue NAME -n 1; $M consume NAME -n 1 `+flags+`
		$M queues rm NAME NAME --yes; $M topics rm NAME --yes`, "NAME", name))
}

// The day leaves out most of the time in which nothing happens, so the rules see its events closer together than they are.
func TestAlertsStaySilentOnAnOrdinaryDay(t *testing.T) {
	t.Parallel()
	began, s := time.Now(), newSite(t)
	s.secure()
	s.addNodes(3, "--drain.grace 1s")
	s.addGateway("")
	s.addBackup("--every 2s")
	s.addLoadBalancer()
	s.checkPorts(s.nodes[0].addr+":7654", s.nodes[0].addr+":7656", s.gateway.addr+":9092")
	s.sh(`$M topics create orders -p 12; $M cron set orders tick '@every 2s'; umask 077; $M user token admin > token`)
	const kafkaLogin = `-X security.protocol=sasl_plaintext -X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=admin -X "sasl.password=$(cat admin-password)"`
	steady := []*system.Process{
		s.feed("$M produce orders - --timeout 1m"),
		s.feed("kcat -P -E -b $MILLRACE_ADDR -t orders " + kafkaLogin),
		s.spawn("$M consume orders -g billing --timeout 0 --auto-ack"),
	}

	var workers []*system.Process
	deploy := func() {
		previous := workers
		workers = nil
		for range 2 {
			workers = append(workers, s.spawn("$M consume orders --queue mailers --timeout 0 --auto-ack"))
		}
		s.sh(`for i in $(seq 30); do MILLRACE_USER= MILLRACE_PASSWORD_FILE= $M topics create orders -p 12 --if-missing --token-file token & done; wait`)
		for _, worker := range previous {
			worker.Stop(t)
		}
	}
	for hour := range 24 {
		next := time.After(8 * time.Second)
		if hour == 0 || hour >= 9 && hour < 18 {
			deploy()
		}
		if hour == 3 || hour == 20 {
			for _, n := range s.nodes {
				n.await("/restartz")
				n.restart()
			}
			s.gateway.restart()
			s.backup.restart()
		}
		s.churn(fmt.Sprint("preview", hour), "")
		s.sh(`curl -fsS --noproxy '*' --retry 3 --retry-all-errors --cacert cert -H "Authorization: Bearer $(cat token)" -d x https://$MILLRACE_ADDR:7680/v1/topics/orders/messages`)
		<-next
	}

	for _, client := range slices.Concat(steady, workers) {
		assert.False(t, client.Exited(), "%s: %s", client.Cmd, &client.Stderr)
	}
	assert.NotEmpty(t, workers[0].Stdout.String()+workers[1].Stdout.String())
	assert.Len(t, s.prometheus.query("max_over_time(up[10s]) == 1", "instance"), len(s.services()))
	assert.NotContains(t, fetch("http://"+s.prometheus.addr+"/api/v1/rules"), `"health":"err"`)
	assert.Empty(t, s.prometheus.firedSince(began))
}

func TestAlertsSeriesDoNotGrowWithDeletedTopics(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addNodes(3, "--metrics.detail topic")
	// The series of requests appear with the first use of each opcode and status, which bounds them.
	series := func() (others []string, ofRequests int) {
		for _, n := range s.nodes {
			for line := range strings.Lines(fetch("http://" + n.target + "/metrics")) {
				if strings.HasPrefix(line, "millrace_request") {
					ofRequests++
				} else if !strings.HasPrefix(line, "#") {
					others = append(others, strings.Fields(line)[0])
				}
			}
		}
		return others, ofRequests
	}
	before, _ := series()
	require.NotEmpty(t, before)
	for round := range 31 {
		if round%10 == 0 {
			others, ofRequests := series()
			t.Logf("after %d topics: %d series of requests, %d others", round, ofRequests, len(others))
		}
		s.churn(fmt.Sprint("topic", round), "-g NAME")
	}
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		after, _ := series()
		assert.Empty(t, slices.DeleteFunc(after, func(name string) bool { return slices.Contains(before, name) }))
	}, system.Patience, time.Second)
}
