package replay

import (
	"context"
	"flag"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// Replay is the command replay.
var Replay = cli.Command{
	Name:    "replay",
	Args:    "TOPIC --into OTHER",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Copy messages of a topic into another one",
	Help: "# What is copied\n" +
		"--from and --to take positions (millrace help positions), resolved once in each partition. The default --to end " +
		"is the end when the replay starts.\n" +
		"Each copy keeps the key, value, headers and priority, and gets the header x-replayed-from with the original's " +
		"address, topic/partition@offset. It has a new timestamp and none of the original's producer numbers. A future " +
		"expiry time is kept and a past one is dropped. Tombstones stay tombstones. Delayed messages that are not due " +
		"are not copied.\n" +
		"Messages with a key go to that key's partition in OTHER. Others keep their partition number, modulo the " +
		"partitions of OTHER. Each source partition stays in order. A missing OTHER is created with the settings and " +
		"the deny rules of TOPIC.\n" +
		"# Repeating a replay\n" +
		"A replay reads OTHER first and copies only what is missing, so an interrupted one can be repeated. A lost " +
		"connection causes no duplicates. If two replays copy the same source partition into the same topic, the later " +
		"one stops the earlier. Replays of different partitions run side by side.\n" +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"topic","into","partitions":[{"partition","from","to","copied","there","doubled"}],"records","bytes","there","doubled","damaged","invalid","delayed","old_jobs","dry_run","seconds"}; ` +
		`"there" counts the copies that OTHER already had, and "doubled" its second copies.` + "\n" +
		"The exit code is 6 if there is damage; --skip-corrupt skips it.",
	Prepare: `seq 1 9 | millrace produce orders -q`,
	Examples: "millrace replay orders --into orders-again --from -15m --dry-run # count without copying\n" +
		"millrace replay orders --into orders-again --from 1 --rate 500/s # from offset 1, at a limited rate",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o options
		var part verb.Partition
		from := fs.String("from", "start", "first `POSITION`")
		to := fs.String("to", "end", "`POSITION` to stop before")
		rate := fs.String("rate", "", "maximum `RATE` in bytes (10MB/s) or messages (1000/s); empty = no limit")
		fs.StringVar(&o.into, "into", "", "`TOPIC` that the messages are copied into")
		verb.PartitionVar(fs, &part, "copy only partition `N`")
		fs.BoolVar(&o.dry, "dry-run", false, "read and count, and copy nothing")
		fs.BoolVar(&o.resume, "resume", true, "copy only what OTHER lacks; --resume=false copies every message again")
		fs.BoolVar(&o.skip, "skip-corrupt", false, "skip damaged messages")
		fs.BoolVar(&o.skipInvalid, "skip-invalid", false, "skip and name the messages that the schema or require_match of OTHER refuses")
		fs.BoolVar(&o.deleted, "include-deleted", false, "also copy the archive of what retention and compaction removed")
		day := fs.String("from-snapshot", "", "start at the oldest message of a `DAY` (UTC) in the topic or its archive, and include archived messages")
		return func(ctx context.Context, c *cli.Call) (err error) {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			o.topic = c.Args[0]
			switch {
			case o.into == "":
				return cli.Usagef("replay: --into TOPIC is required")
			case o.into == o.topic:
				return cli.Usagef("replay: a topic cannot be copied into itself")
			}
			if err := protocol.ValidClientTopic(o.into); err != nil {
				return cli.Usagef("replay: --into: %w", err)
			}
			if o.from, err = protocol.ParsePosition(*from, c.Now()); err != nil {
				return cli.Usagef("replay: --from: %w", err)
			}
			if *day != "" {
				if err := o.beginAt(*day, cli.Given(fs, "from")); err != nil {
					return err
				}
			}
			if o.to, err = protocol.ParsePosition(*to, c.Now()); err != nil {
				return cli.Usagef("replay: --to: %w", err)
			}
			if o.records, o.bytes, err = parseRate(*rate); err != nil {
				return cli.Usagef("replay: --rate: %w", err)
			}
			o.partition = part.Chosen()
			return verb.WithLink(ctx, c, func(cl *client.Client, l *verb.Link) error { return run(ctx, c, cl, l, &o) })
		}
	},
}

// beginAt applies --from-snapshot: the replay starts at the beginning of the given day, and includes the archive, where
// messages of that day may be by now. from says that --from was given too, which is an error.
func (o *options) beginAt(day string, from bool) (err error) {
	if o.day, err = parse.Day(day); err != nil {
		return cli.Usagef("replay: --from-snapshot: %q is not a day like 2026-11-30", day)
	}
	if from {
		return cli.Usagef("replay: --from-snapshot and --from cannot be used together")
	}
	o.from, o.deleted = protocol.Position{Kind: protocol.PositionTime, Value: uint64(o.day.UnixNano())}, true
	return nil
}

// parseRate reads messages or bytes per second; 0 = no limit.
func parseRate(text string) (records, bytes float64, err error) {
	if text == "" {
		return 0, 0, nil
	}
	text = strings.TrimSuffix(text, "/s")
	if n, err := strconv.ParseFloat(text, 64); err == nil && n > 0.001 && n < 1e12 {
		return n, 0, nil
	}
	size, err := parse.Size(text)
	if err != nil || size <= 0 {
		return 0, 0, fmt.Errorf("%q is not a rate; write 1000/s or 10MB/s", text)
	}
	return 0, float64(size), nil
}
