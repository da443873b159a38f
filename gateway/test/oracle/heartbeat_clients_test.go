//go:build clients

package oracle

import (
	"cmp"
	"context"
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

	"github.com/millrace-mq/millrace/test/testenv/system"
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
	seeds   []string // the addresses of all gateways
	client  *kgo.Client
	admin   *kadm.Client // nil until ask needs it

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
	g := &mixedGroup{t: t, jdk: j, cluster: c}
	for _, s := range c.gateways {
		g.seeds = append(g.seeds, s.Kafka)
	}
	g.client = g.connect()
	return g
}

func (g *mixedGroup) connect(options ...kgo.Opt) *kgo.Client {
	return g.cluster.login(g.t, "admin", adminPassword).client(g.t, slices.Insert(options, 0, kgo.SeedBrokers(g.seeds...))...)
}

// ask repeats a request of g.admin until it succeeds. It replaces that client after a failure, because franz-go would
// keep sending such requests to a coordinator that is down.
func (g *mixedGroup) ask(request func(context.Context) error) {
	system.Await(g.t, "an answer to the admin client", func() bool {
		if g.admin == nil {
			g.admin = kadm.NewClient(g.connect(kgo.SeedBrokers(g.seeds[0]))) // with several, it would use each in turn
		}
		ctx, cancel := context.WithTimeout(g.t.Context(), 10*time.Second)
		defer cancel()
		if err := request(ctx); err != nil {
			g.t.Log(err)
			g.admin = nil
			slices.Reverse(g.seeds)
		}
		return g.admin != nil
	})
}

func (g *mixedGroup) options() []string {
	return []string{"bootstrap.servers=" + strings.Join(g.seeds, ","),
		"group.id=" + mixedName, "group.protocol=consumer", "auto.offset.reset=earliest", "auto.commit.interval.ms=200"}
}

func (g *mixedGroup) startJava() memberProcess {
	config := writeFile(g.t, g.cluster.properties(""), strings.Join(g.options(), "\n"))
	return g.start("Java", g.jdk.command("GroupMember", config, mixedName+".*"))
}

func (g *mixedGroup) startLibrdkafka() memberProcess {
	args := slices.Concat([]string{"testdata/group_member.py", mixedName}, g.cluster.librdkafkaLogin(), g.options())
	return g.start("librdkafka", exec.Command(confluentPython, args...))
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
	member := g.connect(kgo.ConsumerGroup(mixedName), kgo.ConsumeTopics(mixedName),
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
		var members []kadm.ConsumerGroupMember
		g.ask(func(ctx context.Context) error {
			groups, err := g.admin.DescribeConsumerGroups(ctx, mixedName)
			members = groups[mixedName].Members
			return err
		})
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
	var committed [mixedPartitions]int64
	g.ask(func(ctx context.Context) error {
		offsets, err := g.admin.FetchOffsets(ctx, mixedName)
		offsets.Each(func(o kadm.OffsetResponse) { committed[o.Partition] = o.At })
		return cmp.Or(err, offsets.Error())
	})
	return slices.Min(committed[:]) == int64(len(g.sent)/mixedPartitions)
}

func (g *mixedGroup) read() (values []string) {
	for _, output := range g.outputs {
		values = append(values, strings.Fields(output.String())...)
	}
	return values
}
