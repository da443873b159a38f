package nc

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// maxPings limits the samples kept for percentiles.
const maxPings = 1_000_000

// pingFacts is what nc ping found.
type pingFacts struct {
	Addr   string  `json:"addr"`
	Sent   int     `json:"sent"`
	Lost   int     `json:"lost"`
	Min    float64 `json:"min_us"`
	P50    float64 `json:"p50_us"`
	P90    float64 `json:"p90_us"`
	P99    float64 `json:"p99_us"`
	P999   float64 `json:"p999_us"`
	Max    float64 `json:"max_us"`
	Server string  `json:"server"`
}

// Ping is nc ping.
var Ping = cli.Command{
	Name:    "nc ping",
	Summary: "Measure round trips to the broker, in percentiles",
	Help: "The broker answers PING without touching the disk, so this measures the network, both kernels and scheduling. One ping is " +
		"in flight at a time. With -q only the summary is printed.",
	Examples: `millrace nc ping -n 5 --interval 10ms # round trips, in percentiles`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		count := int64(10)
		cli.CountVar(fs, &count, "n", count, "send `N` pings; at most 1M")
		interval := 100 * time.Millisecond
		cli.DurationVar(fs, &interval, "interval", interval, "`DURATION` between pings; 0 = none")
		return func(ctx context.Context, c *cli.Call) (err error) {
			if count < 1 || count > maxPings {
				return cli.Usagef("nc ping: -n %d: 1 to %d", count, maxPings)
			}
			l, hello, err := greet(ctx, c)
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, l.conn.Close()) }()
			times, err := l.pings(ctx, c, int(count), interval)
			if err != nil && len(times) == 0 {
				return err
			}
			facts := percentiles(times)
			facts.Addr, facts.Server, facts.Sent = c.Addr, hello.Server+" "+hello.ServerVersion, len(times)
			if err != nil && ctx.Err() == nil {
				facts.Sent, facts.Lost = len(times)+1, 1
			}
			return errors.Join(err, c.Object(facts, func(w io.Writer) {
				fmt.Fprintf(w, "%s to %s (%s), %d lost\nmin %s  p50 %s  p90 %s  p99 %s  p99.9 %s  max %s\n", cli.Plural(facts.Sent, "ping"), facts.Addr, facts.Server, facts.Lost,
					micros(facts.Min), micros(facts.P50), micros(facts.P90), micros(facts.P99), micros(facts.P999), micros(facts.Max))
			}))
		}
	},
}

func micros(us float64) string { return fmt.Sprintf("%.3f ms", us/1000) }

// pings sends n pings, one at a time and interval apart, and returns their round-trip times up to the first error. An
// interrupt is not an error, so that the times so far are still summarized. In text output, a run of up to 100 pings
// also prints each time.
func (l *brokerConn) pings(ctx context.Context, c *cli.Call, n int, interval time.Duration) (times []time.Duration, err error) {
	for i := range n {
		if i > 0 && interval > 0 {
			_ = concurrent.Sleep(ctx, interval) // cancellation only shortens the wait
		}
		if ctx.Err() != nil {
			return times, nil // report the samples so far
		}
		took, err := l.ping(uint64(i)+1, c.Patience())
		if err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				err = cli.WithCode(cli.ExitTimeout, fmt.Errorf("ping %d: no answer within %v", i+1, c.Timeout))
			}
			return times, err
		}
		times = append(times, took)
		if n <= 100 && c.Output != cli.OutputJSON && c.Output != cli.OutputCSV {
			c.Notice("ping %d  %s", i+1, millis(took))
		}
	}
	return times, nil
}

// ping sends a PING and waits for the PONG. It answers the broker's own pings meanwhile.
func (l *brokerConn) ping(id uint64, patience time.Duration) (time.Duration, error) {
	var h protocol.Header
	start := time.Now()
	h.PutPing(protocol.MagicPing, uint64(start.UnixNano()), id)
	if err := l.conn.SetDeadline(start.Add(patience)); err != nil {
		return 0, err
	}
	if _, err := l.conn.Write(h[:]); err != nil {
		return 0, err
	}
	for {
		f, err := l.r.Next()
		if err != nil {
			return 0, err
		}
		got := protocol.HeaderOf(f)
		switch {
		case got.Magic() == protocol.MagicPong && got.Correlation() == id:
			return time.Since(start), nil
		case got.Magic() == protocol.MagicPing:
			h.PutPing(protocol.MagicPong, got.Timestamp(), got.Correlation())
			if _, err := l.conn.Write(h[:]); err != nil {
				return 0, err
			}
		}
	}
}

// percentiles computes nearest-rank percentiles of times.
func percentiles(times []time.Duration) (f pingFacts) {
	if len(times) == 0 {
		return f
	}
	sorted := slices.Sorted(slices.Values(times))
	at := func(share float64) float64 {
		i := int(share*float64(len(sorted))+0.999999) - 1
		return float64(sorted[min(max(i, 0), len(sorted)-1)].Nanoseconds()) / 1000
	}
	return pingFacts{Min: at(0), P50: at(0.5), P90: at(0.9), P99: at(0.99), P999: at(0.999), Max: at(1)}
}
