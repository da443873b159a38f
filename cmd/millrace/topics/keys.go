package topics

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strconv"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
)

// Keys is the command topics keys.
var Keys = cli.Command{
	Name:    "topics keys",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Name the busiest keys of a topic",
	Help: "# The sample\n" +
		"It counts the topic's latest messages, from the same period in all partitions. It counts fewer if they " +
		"would exceed 64 MiB, and fails after one minute. You need the rights read and describe on the topic.\n" +
		"# Output\n" +
		"Keys are quoted, with escapes for bytes that are not printable, and cut to 256 bytes. With -o json: " +
		`{"keys":[{"key","partition","messages","share"}],"messages","without_key","distinct","from","to",` +
		`"held_partitions"}. In held partitions, an open transaction keeps the latest messages out of the sample.`,
	Prepare: "millrace produce usage -k acme x",
	Examples: "millrace topics keys usage # which tenant floods the topic?\n" +
		"millrace topics keys usage --last 1000 -n 3 # the three busiest among the last 1,000 messages",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var last, limit int64
		cli.CountVar(fs, &last, "last", jobs.MaxKeySample, "count the latest `N` messages, at most 100,000")
		cli.CountVar(fs, &limit, "limit", 10, "show `N` keys, at most 100")
		cli.Alias(fs, "n", "limit")
		return func(ctx context.Context, c *cli.Call) error {
			if last > jobs.MaxKeySample || limit > jobs.MaxKeys {
				return cli.Usagef("topics keys: --last is at most %d, and --limit %d", jobs.MaxKeySample, jobs.MaxKeys)
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
				if err != nil {
					return err
				}
				sample, err := jobs.BusiestKeys(ctx, cl, view, c.Args[0], uint64(last), int(limit))
				if err != nil {
					return err
				}
				err = c.Object(sample, func(w io.Writer) { printKeys(w, &sample) })
				return errors.Join(err, verb.Omitted(view))
			})
		}
	},
}

// printKeys quotes each key, so that none can imitate a row, or the messages without a key.
func printKeys(w io.Writer, s *jobs.KeySample) {
	if len(s.Held) > 0 {
		fmt.Fprintf(w, "open transactions hide the latest messages of these partitions: %v\n", s.Held)
	}
	if s.Messages == 0 {
		fmt.Fprintln(w, "no messages")
		return
	}
	fmt.Fprintf(w, "the latest %s, from %s to %s: %s\n",
		display.Count(s.Messages, "message"), s.From, s.To, display.Count(s.Distinct, "key"))
	fmt.Fprintf(w, "\n%6s  %8s  %9s  KEY\n", "SHARE", "MESSAGES", "PARTITION")
	const row = "%5.1f%%  %8d  %9v  %s\n"
	for _, k := range s.Keys {
		key := strconv.Quote(string(k.Bytes))
		if k.Truncated {
			key += "..."
		}
		fmt.Fprintf(w, row, 100*k.Share, k.Messages, k.Partition, key)
	}
	if s.WithoutKey > 0 {
		fmt.Fprintf(w, row, 100*float64(s.WithoutKey)/float64(s.Messages), s.WithoutKey, "-", "(no key)")
	}
}
