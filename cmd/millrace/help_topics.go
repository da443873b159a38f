package main

import (
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
)

// helpTopics are the help topics that apply to several commands.
var helpTopics = []cli.Topic{
	{Name: "positions", Summary: "How to write positions in a topic", Text: "" +
		"--from and --to take a position. Each partition resolves it separately; --to is exclusive.\n" +
		"start (or earliest): the oldest retained message.\n" +
		"end (or latest): after the last message.\n" +
		"45678: this offset. If a partition does not have it, nothing is read and the valid ranges are printed.\n" +
		"-100: that many messages before the end, or the start if there are fewer. Aborted messages do not count. Those that compaction removed do, so a read of a compacted topic can return fewer, and a trim can keep fewer.\n" +
		"-15m: the first message appended in the last 15 minutes; any duration works (millrace help values).\n" +
		"2026-11-30T10:00:00Z, '2026-11-30 10:00', 2026-11-30 or now: the first message appended at or after that time. " +
		"Without a zone it is UTC. A leading @ is allowed.\n" +
		"@1796000000: the same as a Unix time in seconds; 13, 16 or 19 digits are milliseconds, microseconds or nanoseconds. Without the @ a number is an offset."},
	{Name: "values", Summary: "How to write durations, sizes, rates and booleans", Text: valuesHelp},
	{Name: "format", Summary: "How consume -f prints a message", Text: "" +
		parse.FormatLetters + ".\n" +
		"No newline is added, so end a format with \\n: consume orders -f '%o %k %s\\n'. Without -f, the value and a newline " +
		"are printed. On a terminal, bytes that are not text are escaped or shown in hex."},
}

// valuesHelp is also part of docs/reference/config.md.
const valuesHelp = "Values are written the same way in the configuration, the environment, flags, and topic and queue settings. Case does not matter.\n" +
	"Durations: 250ms, 1.5s, 1h30m, 30d, 1w, '1 day' or 0. The units are ns, us, ms, s, m, h, d (24 hours) and w, or their names. " +
	"Months and years are refused, and so is 1M, which could be a minute or a month.\n" +
	"Sizes: 4096, 64KiB, 1.5GiB, 1Gi, 10MB. K, Ki and KiB are 1024 bytes and kB is 1000; likewise M, G, T, P and E. Fractions are rounded down to whole bytes.\n" +
	"Counts: 1000, 1_000_000, 10k, 1.5M. A comma is refused in every number.\n" +
	"Rates of queues: 5/s, 100/m, 1k/h, 30/10s, '5 per second', or 0 for no limit. A rate is rounded down to a whole number for each day, " +
	"with a warning if that takes away more than 1%, as for 13/w.\n" +
	"Booleans: on, true, yes or 1; off, false, no or 0. A flag that needs no value takes one after =, as in --quiet=no."
