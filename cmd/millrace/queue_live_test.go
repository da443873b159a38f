package main

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestProducePrintsTicketsOfDelayedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		tomorrow := time.Now().Add(24 * time.Hour).UTC().Truncate(time.Second).Format(time.RFC3339)
		require.Regexp(t, `^emails/0#\d+  due in 1h  2 B  durable  \d+\.\d ms\n$`, must(t, b, "", "produce", "emails", "hi", "--delay", "1h"))
		out := must(t, b, "", "produce", "emails", "hi", "--at", tomorrow, "-o", "json")
		var facts map[string]any
		require.NoError(t, json.Unmarshal([]byte(out), &facts))
		require.Regexp(t, `^emails/0#\d+$`, facts["ticket"])
		require.Equal(t, tomorrow, facts["due"])
		require.Nil(t, facts["offset"])
		require.Regexp(t, `(?m)^topic,partition,offset,bytes,level,ms,ticket,due\nemails,0,,2,durable,[\d.]+,emails/0#\d+,2`,
			must(t, b, "", "produce", "emails", "hi", "--at", "@"+tomorrow, "-o", "csv"))
		require.Empty(t, must(t, b, "", "consume", "emails"), "they are not visible")

		require.Regexp(t, `^(emails/0#\d+  due in \S+  1 B  durable\n){2}$`, must(t, b, "a\nb\n", "produce", "emails", "-", "--delay", "1h", "-q"))
		out = must(t, b, "a\nb\n", "produce", "emails", "-", "--delay", "1h", "-q", "-o", "json")
		require.Regexp(t, `^(\{"topic":"emails","partition":0,"offset":null,"bytes":1,"level":"durable","ticket":"emails/0#\d+","due":"[^"]+"\}\n){2}\{"records":2,`, out)

		require.Regexp(t, `^emails/0@0  4 B  durable  `, must(t, b, "", "produce", "emails", "past", "--at", "1999-01-01"), "what is past is now")
		require.Regexp(t, `^emails/0@1  5 B  durable  `, must(t, b, "", "produce", "emails", "plain", "--lane", "high", "--ttl", "1h"))
		require.Equal(t, "past\nplain\n", must(t, b, "", "consume", "emails"))
	})
}

func TestWorkerAcksWhatItPrinted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "1\n2\n3\n", "produce", "t", "-", "-q")
		require.Equal(t, "1\n2\n", must(t, b, "", "consume", "t", "--queue", "g", "-n", "2"))
		out := must(t, b, "", "consume", "t", "--queue", "g", "-n", "1", "-o", "json")
		require.Regexp(t, `^\{"topic":"t","partition":0,"offset":2,.*"value":"3","headers":\[\],"attempt":1,"lane":"normal"\}\n$`, out)
		require.Empty(t, must(t, b, "", "consume", "t", "--queue", "g", "--idle", "50ms"), "all of them are acked")
		require.Equal(t, "1\n2\n3\n", must(t, b, "", "consume", "t", "--queue", "another", "-n", "3"), "each group has its own backlog")
		require.Empty(t, must(t, b, "", "consume", "t", "--queue", "late", "--from", "end", "--idle", "50ms"))

		got := talk(b, "", "consume", "t", "--queue", "g", "-n", "1", "--timeout", "1s")
		require.Equal(t, cli.ExitTimeout, got.code)
		require.Contains(t, got.stderr, "nothing arrived before the timeout")
	})
}

func TestNoAckWorkerReleasesEverything(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "1\n2\n3\n", "produce", "t", "-", "-q")
		missing := talk(b, "", "consume", "t", "--queue", "g", "--no-ack")
		require.Equal(t, cli.ExitNotFound, missing.code, missing.stderr)
		must(t, b, "", "queues", "create", "t", "g") // fails if the look has created it
		for range 2 {
			require.Equal(t, "1\n2\n3\n", must(t, b, "", "consume", "t", "--queue", "g", "--no-ack"))
		}
		out := must(t, b, "", "consume", "t", "--queue", "g", "-n", "3", "-o", "json")
		require.Equal(t, 3, strings.Count(out, `"attempt":1,`), "no attempt was counted: %s", out)
	})
}

func TestInterruptedWorkerExitsCleanlyAndLosesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "1\n2\n", "produce", "t", "-", "-q")
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		worker := background(ctx, b, nil, "consume", "t", "--queue", "g", "-q")
		testenv.Sleep(settle)
		cancel()
		require.Equal(t, outcome{cli.ExitOK, "1\n2\n", ""}, worker.wait())
		require.Empty(t, must(t, b, "", "consume", "t", "--queue", "g", "--idle", "50ms"))
	})
}

func TestABlankCommandAcksNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "job", "-q")
		for _, reader := range []string{"--queue", "-g"} {
			got := talk(b, "", "consume", "t", reader, "g", "--exec", " ", "--idle", "1s")
			require.Equal(t, cli.ExitUsage, got.code, got.stderr)
			require.Contains(t, got.stderr, "--exec: the command is blank")
			require.Equal(t, "job\n", must(t, b, "", "consume", "t", reader, "g", "-n", "1"))
		}
	})
}

func TestIdleReplacesTheDefaultTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, reader := range []string{"--queue", "-g"} {
			must(t, b, "", "produce", "t"+reader, "late", "--delay", "30s", "-q")
			require.Equal(t, "late\n", must(t, b, "", "consume", "t"+reader, reader, "g", "-n", "1", "--idle", "1m"))
		}
	})
}

func TestWorkerRejectsIncompatibleFlags(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for line, want := range map[string]string{
			"consume t --exec true":                     "--exec requires -g or --queue",
			"consume t --idle 1s":                       "--idle requires -g or --queue",
			"consume t --no-ack":                        "--no-ack requires --queue",
			"consume t --queue g --count":               "millrace queues show counts",
			"consume t -g g --count":                    "millrace groups show counts",
			"consume t --auto-ack":                      "--auto-ack requires -g or --queue",
			"consume t --queue g --auto-ack --no-ack":   "cannot be used together",
			"consume t --queue g --to end":              "--to cannot be used with --queue",
			"consume t --queue g --follow":              "--follow cannot be used with --queue",
			"consume t --queue g --workers 3":           "requires --exec",
			"consume t --queue g --exec true --no-ack":  "--no-ack cannot be used with --exec",
			"consume t --queue g --exec true -f %s":     "cannot be used with --exec",
			"consume t --queue g --exec= --workers 3":   "the value is empty",
			"consume t --queue g --visibility 1ms":      "100ms to",
			"consume t --queue g --workers 0 --exec a":  "1 to 1000",
			"consume t --queue g --from nowhere":        "-100",
			"produce t - --file f":                      "- and --file cannot be used together",
			"produce t a --delay 1h --at +1h":           "cannot be used together",
			"produce t a --at soon":                     "not a time",
			"produce t a --delay 4000d":                 "the maximum delay is 3650d",
			"produce t a --lane hihg":                   "did you mean high?",
			"produce t a --delay -1s":                   "must not be negative",
			"consume t --queue --workers 3 --exec true": "--queue: the value is missing before --workers",
			"consume t -g g --queue g":                  "cannot be used together",
			"consume t -g g --follow":                   "--follow cannot be used with -g",
			"consume t -g g --partition 0":              "--partition cannot be used with -g",
			"consume t -g g --workers 2 --exec true":    "--workers requires --queue",
			"consume t -g g --max-attempts 2":           "requires --queue",
			"consume t -g g --exec true -f %s":          "cannot be used with --exec",
			"consume t -g g --session 10ms":             "1s to 30m0s",
			"consume t -g g --from 5 --to 4":            "the range is empty",
			"consume t u":                               "several topics requires -g",
			"consume t --instance i":                    "--instance requires -g",
			"consume t -g " + strings.Repeat("g", 256):  "256 bytes",
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, "%s: %s", line, got.stderr)
			require.Contains(t, got.stderr, want, line)
		}
		got := talk(b, "", "consume", "t", "--queue", "g", "--no-create", "-n", "1")
		require.Equal(t, cli.ExitNotFound, got.code, got.stderr)
		require.Empty(t, must(t, b, "", "topics", "ls", "-o", "json"))
		must(t, b, "", "produce", "t", "a")
		got = talk(b, "", "consume", "t", "--queue", "g", "--no-create", "-n", "1")
		require.Equal(t, cli.ExitNotFound, got.code, got.stderr)
		require.Contains(t, got.stderr, "millrace queues create t g")
	})
}
