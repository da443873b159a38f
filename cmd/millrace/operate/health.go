package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"

	report "github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Health is the command health.
var Health = cli.Command{
	Name:    "health",
	Summary: "Check a broker's health",
	Help: "# Status and exit codes\n" +
		"Connects, measures a round trip and lists the same problems as /healthz. The exit code is 0 if the broker is healthy, 5 if " +
		"it is unreachable, and 1 if it is draining or has a problem: a read-only, failed, missing or damaged partition, an " +
		`unserved topic, a full disk, a hanging flush, a certificate that has expired or cannot be reloaded, or a clock jump.` + "\n" +
		`With -o json, "status" is ok, unwell or draining, ` +
		`"problems" lists the problems, "notices" what does not affect the status, and "stats" has all counters.` + "\n" +
		"# Readiness\n" +
		"With --ready, the exit code is 1 only if this node is draining, is cut off from the majority, or is a member whose " +
		"disk hangs. Use that as a container's health check, which should not fail because another node is down.",
	Examples: "millrace health # a status line and any problems\n" +
		"millrace health --ready # succeeds while this node serves clients\n" +
		"millrace health -o json # with all counters",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		ready := fs.Bool("ready", false, "exit with 0 if this node serves clients, even if it reports problems")
		return func(ctx context.Context, c *cli.Call) error { return checkHealth(ctx, c, *ready) }
	},
}

// HealthFacts is the output of health.
type HealthFacts struct {
	OK      bool    `json:"ok"`
	Ready   bool    `json:"ready"`
	Status  string  `json:"status"` // as in /healthz
	Addr    string  `json:"addr"`
	Server  string  `json:"server"`
	Version string  `json:"version"`
	NodeID  string  `json:"node_id"` // 16 hex digits
	PingMS  float64 `json:"ping_ms"`
	Failed  uint64  `json:"failed_partitions"`

	Problems []string `json:"problems"`
	Notices  []string `json:"notices,omitempty"`

	Stats map[string]uint64 `json:"stats"`
}

// checkHealth asks the broker for its state, prints it, and fails unless the broker is healthy. With readySuffices
// (--ready), it is enough that the node serves clients. Any failure to get the state has the exit code for an
// unreachable broker, except an invalid address and an interrupt.
func checkHealth(ctx context.Context, c *cli.Call, readySuffices bool) error {
	facts := HealthFacts{Addr: c.Addr, Stats: map[string]uint64{}, Problems: []string{}}
	cl, err := verb.Open(ctx, c)
	if err == nil {
		err = errors.Join(askHealth(ctx, cl, &facts), cl.Close())
	}
	if errors.Is(err, client.ErrAddr) || errors.Is(err, context.Canceled) {
		return err
	}
	if err != nil {
		return cli.WithCode(cli.ExitUnreachable, err)
	}
	passes := facts.OK || readySuffices && facts.Ready
	if err := c.Object(facts, facts.print); err != nil || passes {
		return err
	}
	return cli.WithCode(cli.ExitRuntime, nil)
}

// askHealth fills in facts from the broker's greeting, a ping, its counters and its list of problems.
func askHealth(ctx context.Context, cl *client.Client, facts *HealthFacts) error {
	hello, err := cl.Broker(ctx)
	if err != nil {
		return err
	}
	ping, err := cl.Ping(ctx)
	if err != nil {
		return err
	}
	var stats protocol.Stats
	if stats, err = cl.Stats(ctx); err != nil {
		return err
	}
	facts.Server, facts.Version, facts.NodeID = hello.Server, hello.ServerVersion, fmt.Sprintf("%016x", hello.NodeID)
	facts.PingMS = float64(ping.Microseconds()) / 1000
	for _, s := range stats.Items {
		facts.Stats[s.Name] = s.Value
	}
	facts.Notices = report.Notices(stats.Items)
	var reply adminwire.HealthReply
	if err := raw.Of(cl).Ask(ctx, protocol.OpHealth, report.NoticeCheck, &adminwire.Health{}, &reply); err != nil {
		return err
	}
	facts.Notices = append(facts.Notices, report.TakeWarnings(&reply)...)
	if facts.Problems, err = verb.Problems(ctx, cl, facts.Stats); err != nil {
		return err
	}
	switch {
	case facts.Stats["draining"] > 0:
		facts.Status = "draining"
	case len(facts.Problems) > 0:
		facts.Status = "unwell"
	default:
		facts.Status, facts.OK = "ok", true
	}
	facts.Ready = facts.Stats["draining"] == 0 && facts.Stats[report.StatUnfitToServe] == 0
	facts.Failed = facts.Stats["partitions_failed"] + facts.Stats["partitions_unavailable"]
	return nil
}

// print prints the text form of health: the state, then any problems and notices, then the facts that apply to this
// broker.
func (f HealthFacts) print(w io.Writer) {
	table := cli.NewTextTable()
	line := func(name, value string) { table.Add([]string{name, cli.Printable(value)}) }
	state := "ok"
	if !f.OK {
		state = "NOT OK"
	}
	if f.Status == "draining" {
		state += ": draining"
	}
	line("state", state)
	for _, p := range f.Problems {
		line("problem", p)
	}
	for _, text := range f.Notices {
		line("notice", text)
	}
	line("address", f.Addr)
	line("broker", f.Server+" "+f.Version)
	// A member of a cluster gives clients the cluster's ID in place of its own.
	if f.Stats["cluster_nodes"] > 0 {
		line("cluster", f.NodeID)
	} else {
		line("node", f.NodeID)
	}
	if f.Stats["in_memory_bytes"] > 0 {
		line("storage", report.InMemoryNotice)
	}
	line("ping", fmt.Sprintf("%.2f ms", f.PingMS))
	for _, name := range []string{"topics", "partitions", "connections"} {
		line(name, fmt.Sprint(f.Stats[name]))
	}
	// 0 free bytes means that the amount is unknown, unless the disk is full.
	if free, ok := f.Stats["disk_free_bytes"]; ok && (free > 0 || f.Stats["disk_full"] > 0) {
		line("disk free", cli.HumanSize(int64(free)))
	}
	fmt.Fprint(w, table)
}
