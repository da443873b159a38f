package main

import (
	"context"
	"flag"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
)

var dumpCommand = cli.Command{
	Name:    "dump",
	Offline: true,
	Args:    "FILE | DIR",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Decode a file of the data directory",
	Help: "# Files\n" +
		"FILE is a segment (.wal), an index (.idx), a journal file (JOURNAL.0, JOURNAL.1) or a small checksummed file " +
		"(NODE, MANIFEST, TOPIC, ACCESS, .state). DIR lists a directory's contents. It writes nothing and takes no lock, " +
		"so it works while the broker runs, although the end of a growing log may then look torn.\n" +
		"# Segments and indexes\n" +
		"A segment is shown frame by frame: file position, first offset, index, term, records, bytes, time, kind and " +
		"checksum result. Its frames in the journal are included. After damage, it searches for the next valid frame. " +
		"Gaps are not damage if the MANIFEST marks the segment as compacted. Each index entry is compared with its frame.\n" +
		"The messages of a producer's transaction have the kind aborted, or undecided if the segment does not show " +
		"that they were committed. Their outcome may then be in a later segment.\n" +
		"# Exit codes\n" +
		"The exit code is 6 if a check fails, and 3 if the segment ends before --at.",
	Prepare: `millrace produce orders hi -q; rm -rf restored orders.tar; millrace backup data orders.tar --topic orders -q; millrace restore orders.tar restored -q`,
	Examples: `millrace dump restored # what is in a data directory
millrace dump restored/topics/orders.*/0/*.wal --records # a log, frame by frame`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o inspect.Options
		fs.BoolVar(&o.Records, "records", false, "show keys, values and headers, and decode control records")
		fs.BoolVar(&o.Secrets, "secrets", false, "show the password keys, token hashes and broker secret in ACCESS")
		fs.BoolVar(&o.Hex, "hex", false, "show each frame's bytes, field by field (text only)")
		fs.Uint64Var(&o.At, "at", 0, "start at the frame that holds `OFFSET`")
		fs.Int64Var(&o.Most, "n", 0, "show `N` frames or entries at most; 0 = all")
		return func(ctx context.Context, c *cli.Call) error {
			if o.Hex && c.Output != cli.OutputText && c.Output != "" {
				return cli.Usagef("dump: --hex requires -o text")
			}
			if o.Most < 0 {
				return cli.Usagef("dump: -n %d: must not be negative", o.Most)
			}
			return inspect.Dump(ctx, c, c.Args[0], o)
		}
	},
}
