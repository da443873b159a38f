//go:build clients

package oracletest

import (
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/testenv/system"
)

const (
	mixedName       = "mixed" // of the group and of its topic
	mixedPartitions = 6
)

// mixedGroup is a group of the consumer protocol whose members use different clients.
type mixedGroup struct {
	t       *testing.T
	jdk     jdk
	cluster *cluster
	client  *kgo.Client
	admin   *kadm.Client

	sent    []string
	outputs []*system.Output // of the members: a line for each value
}

// memberProcess leaves its group when it gets input.
type memberProcess struct {
	*system.Process
	input io.Writer
}

func testConsumerProtocol(t *testing.T, j jdk, c *cluster) {
	g := newMixedGroup(t, j, c)
	java, librdkafka := g.startJava(), g.startLibrdkafka()
	g.awaitMembers(2)
	g.flow()
	g.startFranz()
	g.awaitMembers(3)
	g.flow()
	for _, m := range []memberProcess{java, librdkafka} {
		_, err := fmt.Fprintln(m.input)
		require.NoError(t, err)
		require.Zero(t, m.Wait(t))
		require.NotEmpty(t, m.Stdout.String())
	}
	g.awaitMembers(1)
	g.flow()
	require.ElementsMatch(t, g.sent, g.read())
}

func newMixedGroup(t *testing.T, j jdk, c *cluster) *mixedGroup {
	gateway := c.login(t, "admin", adminPassword)
	createTopic(t, gateway, mixedName, mixedPartitions)
	client := gateway.client(t)
	return &mixedGroup{t: t, jdk: j, cluster: c, client: client, admin: kadm.NewClient(client)}
}

var mixedOptions = []string{"group.id=" + mixedName, "group.protocol=consumer", "auto.offset.reset=earliest", "auto.commit.interval.ms=200"}

func (g *mixedGroup) startJava() memberProcess {
	config := writeFile(g.t, g.cluster.properties(""), strings.Join(mixedOptions, "\n"))
	return g.start("Java", g.jdk.command("GroupMember", config, mixedName+".*"))
}

func (g *mixedGroup) startLibrdkafka() memberProcess {
	args := []string{"testdata/group_member.py", mixedName, "bootstrap.servers=" + g.cluster.gateway, "security.protocol=sasl_ssl",
		"ssl.ca.location=" + g.cluster.ca, "sasl.mechanism=SCRAM-SHA-256", "sasl.username=admin", "sasl.password=" + adminPassword}
	return g.start("librdkafka", exec.Command(repository+"bin/tools/.confluent/bin/python3", append(args, mixedOptions...)...))
}

func (g *mixedGroup) start(name string, cmd *exec.Cmd) memberProcess {
	input, err := cmd.StdinPipe()
	require.NoError(g.t, err)
	p := system.Start(g.t, cmd)
	logOnFailure(g.t, name, p.Stderr.String)
	g.outputs = append(g.outputs, &p.Stdout)
	return memberProcess{p, input}
}

func (g *mixedGroup) startFranz() {
	member := g.cluster.login(g.t, "admin", adminPassword).client(g.t, kgo.ConsumerGroup(mixedName), kgo.ConsumeTopics(mixedName),
		kgo.ServerSideBalancer(), kgo.AutoCommitInterval(200*time.Millisecond))
	output, ctx := new(system.Output), g.t.Context()
	g.outputs = append(g.outputs, output)
	go func() {
		for ctx.Err() == nil {
			member.PollFetches(ctx).EachRecord(func(r *kgo.Record) { fmt.Fprintf(output, "%s\n", r.Value) })
		}
	}()
}

// awaitMembers waits until n members of the consumer protocol have equal shares, and runs the checks meanwhile.
func (g *mixedGroup) awaitMembers(n int, checks ...func()) {
	g.t.Helper()
	system.Await(g.t, fmt.Sprint(n, " members"), func() bool {
		for _, check := range checks {
			check()
		}
		groups, _ := g.admin.DescribeConsumerGroups(patient(g.t), mixedName) // after an error it has no members
		members := groups[mixedName].Members
		return len(members) == n && !slices.ContainsFunc(members, func(m kadm.ConsumerGroupMember) bool {
			return m.MemberType != 1 || len(m.Assignment[mixedName]) != mixedPartitions/n
		})
	})
}

// publish sends a new value to each partition.
func (g *mixedGroup) publish() {
	var records []*kgo.Record
	for p := range int32(mixedPartitions) {
		value := fmt.Sprint("value", len(g.sent))
		g.sent = append(g.sent, value)
		records = append(records, &kgo.Record{Topic: mixedName, Partition: p, Value: []byte(value)})
	}
	send(g.t, g.client, records...)
}

// flow publishes, and waits until everything is read and committed.
func (g *mixedGroup) flow() {
	g.t.Helper()
	g.publish()
	system.Await(g.t, "every value and its commit", func() bool {
		read := g.read()
		return g.isCommitted() && !slices.ContainsFunc(g.sent, func(value string) bool { return !slices.Contains(read, value) })
	})
}

// isCommitted reports whether the group has no lag.
func (g *mixedGroup) isCommitted() bool {
	offsets, err := g.admin.FetchOffsets(patient(g.t), mixedName)
	if err != nil || offsets.Error() != nil {
		return false
	}
	var committed [mixedPartitions]int64
	offsets.Each(func(o kadm.OffsetResponse) { committed[o.Partition] = o.At })
	return slices.Min(committed[:]) == int64(len(g.sent)/mixedPartitions)
}

func (g *mixedGroup) read() (values []string) {
	for _, output := range g.outputs {
		values = append(values, strings.Fields(output.String())...)
	}
	return values
}
