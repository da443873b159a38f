//go:build clients

package oracle

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const jobsName = "shared-jobs" // of the share group and of its topic

// jobGroup is a share group whose members use different clients. They print lines as ShareMember.java does.
type jobGroup struct{ mixedGroup }

func testShareGroup(t *testing.T, j jdk, c *cluster) {
	g := newJobGroup(t, j, c)
	g.startJavaMember()
	g.startFranzMember()
	g.startPythonWorker()
	g.feed(g.outputs...)
	g.awaitSettled()
}

func TestFaultsUnderAShareGroup(t *testing.T) {
	if !*faults {
		t.Skip("run make kafka-group-proof")
	}
	c := startCluster(t)
	g := newJobGroup(t, findJDK(t, "kafka").withPrograms(t), c, "visibility=8s", "max_attempts=0")
	killed, java := g.startJavaMember("hold"), g.startJavaMember("hold")
	g.feed(g.outputs...)
	killed.Kill()
	java.Signal(t, syscall.SIGSTOP)
	g.startFranzMember()
	g.awaitSettled()
	java.Signal(t, syscall.SIGCONT)
	_, err := fmt.Fprintln(java.input)
	require.NoError(t, err)
	awaitFrom(t, java.Process, "the refusal of a late acknowledgement", func() bool { return len(valuesAfter("refused", &java.Stdout)) > 0 })

	recovers := func(after string) {
		g.feed(g.outputs[1:]...)
		g.awaitSettled()
		t.Logf("%s: %d jobs, %d repeats", after, len(g.sent), len(valuesAfter("read", g.outputs...))-len(g.sent))
	}
	recovers("a killed and a frozen member")
	// Each gateway and each node leads some of the partitions.
	for _, role := range []struct {
		name    string
		servers []*system.Server
	}{{"gateway", c.gateways}, {"node", c.nodes}} {
		g.enqueue(3000)
		role.servers[0].Kill()
		recovers("a killed " + role.name)
		restart(t, role.servers[0])
		c.awaitLeader(t)

		g.enqueue(3000)
		role.servers[1].Signal(t, syscall.SIGSTOP)
		recovers("a frozen " + role.name)
		role.servers[1].Signal(t, syscall.SIGCONT)
		recovers("its return")
	}
	accepted := valuesAfter("accepted", g.outputs...)
	require.Equal(t, len(accepted), len(slices.Compact(accepted)), "two acknowledgements of one job have succeeded")
}

func newJobGroup(t *testing.T, j jdk, c *cluster, settings ...string) *jobGroup {
	gateway := c.login(t, "admin", adminPassword)
	createTopic(t, gateway, jobsName, mixedPartitions)
	client := gateway.client(t)
	g := &jobGroup{mixedGroup{t: t, jdk: j, cluster: c, client: client, admin: kadm.NewClient(client)}}
	succeed(t, g.millrace(append([]string{"queues", "create", jobsName, jobsName}, settings...)...))
	return g
}

func (g *jobGroup) millrace(args ...string) *exec.Cmd {
	broker, _ := binaries(g.t)
	cmd := exec.Command(broker, args...)
	cmd.Env = g.cluster.adminEnv
	return cmd
}

func (g *jobGroup) startJavaMember(args ...string) memberProcess {
	config := writeFile(g.t, g.cluster.properties(""), "group.id="+jobsName, "max.poll.records=20")
	return g.start("Java", g.jdk.command("ShareMember", append([]string{config, jobsName}, args...)...))
}

func (g *jobGroup) startPythonWorker() {
	token := strings.TrimSpace(succeed(g.t, g.millrace("user", "token", "admin")))
	cmd := exec.Command(repository+"bin/tools/.python/bin/python3", "-B", "testdata/share_worker.py", jobsName)
	cmd.Env = append(cmd.Environ(), "PYTHONPATH="+repository+"client/python", "SSL_CERT_FILE="+g.cluster.ca,
		"MILLRACE_URL=https://"+g.cluster.nodes[0].API, "MILLRACE_TOKEN="+token)
	g.start("Python", cmd)
}

func (g *jobGroup) startFranzMember() {
	var failed atomic.Bool
	member := g.cluster.login(g.t, "admin", adminPassword).client(g.t, kgo.ShareGroup(jobsName), kgo.ConsumeTopics(jobsName), kgo.ShareMaxRecords(100),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { failed.CompareAndSwap(false, !results.Ok()) }))
	output, ctx := new(system.Output), g.t.Context()
	g.outputs = append(g.outputs, output)
	go func() {
		for ctx.Err() == nil {
			fetches := member.PollFetches(ctx)
			fetches.EachRecord(func(r *kgo.Record) { fmt.Fprintf(output, "read %s\n", r.Value) })
			member.MarkAcks(kgo.AckAccept)
			if member.FlushAcks(ctx) == nil && !failed.Swap(false) {
				fetches.EachRecord(func(r *kgo.Record) { fmt.Fprintf(output, "accepted %s\n", r.Value) })
			}
		}
	}()
}

func (g *jobGroup) enqueue(n int32) {
	var records []*kgo.Record
	for i := range n {
		value := fmt.Sprint(len(g.sent))
		g.sent = append(g.sent, value)
		records = append(records, &kgo.Record{Topic: jobsName, Partition: i % mixedPartitions, Value: []byte(value)})
	}
	send(g.t, g.client, records...)
}

// feed publishes jobs until each of the members has read another one.
func (g *jobGroup) feed(members ...*system.Output) {
	before := map[*system.Output]int{}
	for _, m := range members {
		before[m] = len(valuesAfter("read", m))
	}
	system.Await(g.t, "a job for each member", func() bool {
		g.enqueue(mixedPartitions)
		time.Sleep(100 * time.Millisecond) // a JVM may be starting
		return !slices.ContainsFunc(members, func(m *system.Output) bool { return len(valuesAfter("read", m)) == before[m] })
	})
}

// awaitSettled waits until every job was read, and the queue counts it as acknowledged.
func (g *jobGroup) awaitSettled() {
	system.Await(g.t, "every job", func() bool { return len(slices.Compact(valuesAfter("read", g.outputs...))) == len(g.sent) })
	system.Await(g.t, "every acknowledgement", func() bool {
		var queue struct{ Acked int }
		output, err := g.millrace("queues", "show", jobsName, jobsName, "-o", "json").Output()
		return err == nil && json.Unmarshal(output, &queue) == nil && queue.Acked == len(g.sent)
	})
}

// valuesAfter returns the sorted values of the lines that begin with a word.
func valuesAfter(word string, outputs ...*system.Output) (values []string) {
	for _, output := range outputs {
		for line := range strings.Lines(output.String()) {
			if value, ok := strings.CutPrefix(line, word+" "); ok && strings.HasSuffix(value, "\n") {
				values = append(values, strings.TrimSpace(value))
			}
		}
	}
	slices.Sort(values)
	return values
}
