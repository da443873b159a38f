package operate

import (
	"context"
	"flag"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// minInterval is the shortest polling interval.
const minInterval = 50 * time.Millisecond

// Stat is the command stat.
var Stat = cli.Command{
	Name:    "stat",
	Summary: "Print broker statistics at intervals",
	Help: "# Columns\n" +
		"Rates are per second between two STATS samples: messages appended and sent, and bytes on client connections. " +
		"SYNC is the mean time of a flush to the disk, CPU 100% for one processor. It stops after -n lines or on Ctrl-C. " +
		"After a broker restart, rates count from its start. The problems that health lists are printed on standard " +
		"error when their number changes.\n" +
		"# JSON output\n" +
		"With -o json: " +
		`{"time","seconds","messages_in","bytes_in","messages_out","bytes_out","requests","acks","syncs","sync_ms","sync_running_ms","cpu_percent","rss_bytes","connections","topics","unsynced_bytes","disk_free_bytes","restarted","problems"} ` +
		`a line. In a cluster, the figures are of one node: "node" is its ID, and "nodes" the number of members.`,
	Examples: `millrace stat -i 200ms -n 3 # three lines
millrace stat -i 100ms -n 2 -o csv > rates.csv # for a plot`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var every time.Duration
		var lines int64
		cli.DurationVar(fs, &every, "interval", time.Second, "print a line every `DURATION`, at least 50ms")
		cli.Alias(fs, "i", "interval")
		cli.CountVar(fs, &lines, "count-max", 0, "stop after `N` lines; 0 = no limit")
		cli.Alias(fs, "n", "count-max")
		return func(ctx context.Context, c *cli.Call) error {
			if every < minInterval {
				return cli.Usagef("stat: --interval %s: at least %s", every, minInterval)
			}
			return verb.WithLink(ctx, c, func(cl *client.Client, _ *verb.Link) error { return statLines(ctx, c, cl, every, lines) })
		}
	},
}

// headEvery is the number of lines after which the header is repeated.
const headEvery = 20

// statLines prints a line of rates at each interval, until it has printed lines of them or ctx ends; 0 means no limit.
// It also reports the broker's problems at the start, and whenever their number changes.
func statLines(ctx context.Context, c *cli.Call, cl *client.Client, every time.Duration, lines int64) error {
	before, err := takeSample(ctx, cl, c.Now)
	if err != nil {
		return err
	}
	out := statPrinter(c)
	for n := int64(0); lines == 0 || n < lines; n++ {
		if concurrent.Sleep(ctx, every) != nil {
			return nil
		}
		now, err := takeSample(ctx, cl, c.Now)
		if err != nil {
			return err
		}
		rates := between(before, now)
		if isNewNode := n == 0 || now.node != before.node; isNewNode && rates.Node != "" {
			c.Notice("these figures are of %s", rates.scope())
		}
		if err := out(n, rates); err != nil {
			return err
		}
		if n == 0 || now.stats["problems"] != before.stats["problems"] {
			problems, err := verb.Problems(ctx, cl, now.stats)
			if err != nil {
				return err
			}
			for _, p := range problems {
				c.Notice("problem: %s", cli.Printable(p))
			}
			if n > 0 && len(problems) == 0 {
				c.Notice("the broker has no problems any more")
			}
		}
		before = now
	}
	return nil
}

// statPrinter returns the function that prints line n of stat at once, in the selected output form. Text has fixed
// column widths, since later values are not known yet, and repeats its header every headEvery lines.
func statPrinter(c *cli.Call) func(n int64, r Rates) error {
	switch c.Output {
	case cli.OutputJSON:
		return func(_ int64, r Rates) error { return c.Object(r, nil) }
	case cli.OutputCSV:
		rows := c.Rows("time", "seconds", "messages_in", "bytes_in", "messages_out", "bytes_out", "requests", "acks", "syncs", "sync_ms", "sync_running_ms",
			"cpu_percent", "rss_bytes", "connections", "topics", "unsynced_bytes", "disk_free_bytes", "restarted")
		return func(_ int64, r Rates) error {
			rows.Add(r.Time, r.Seconds, r.MessagesIn, r.BytesIn, r.MessagesOut, r.BytesOut, r.Requests, r.Acks, r.Syncs, r.SyncMillis, r.SyncRunning,
				r.CPU, r.RSS, r.Connections, r.Topics, r.Unsynced, r.DiskFree, r.Restarted)
			return rows.Flush()
		}
	}
	const form = "%-20s %9s %10s %9s %10s %8s %8s %9s %7s %9s %6s\n"
	return func(n int64, r Rates) error {
		if n%headEvery == 0 {
			if _, err := fmt.Fprintf(c.Stdout, form, "TIME", "IN/s", "IN", "OUT/s", "OUT", "REQ/s", "SYNC/s", "SYNC", "CPU", "RSS", "CONNS"); err != nil {
				return err
			}
		}
		_, err := fmt.Fprintf(c.Stdout, form, r.Time, cli.HumanCount(r.MessagesIn), perSecond(r.BytesIn), cli.HumanCount(r.MessagesOut), perSecond(r.BytesOut),
			cli.HumanCount(r.Requests), cli.HumanCount(r.Syncs), fmt.Sprintf("%.2f ms", r.SyncMillis), fmt.Sprintf("%.0f%%", r.CPU), cli.ByteSize(r.RSS).Text(), fmt.Sprint(r.Connections))
		return err
	}
}

// perSecond is a rate of bytes.
func perSecond(bytes float64) string { return cli.HumanCount(bytes) + "B/s" }
