package main

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestDeletedMessagesAreConsumedFromTheArchive(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var clock atomic.Int64
		at := func(day int) { clock.Store(time.Date(1999, 11, day, 12, 0, 0, 0, time.UTC).UnixNano()) }
		at(20)
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir(), Broker: func(o *broker.Options) { o.Now = func() int64 { return clock.Add(1000) } }})
		must(t, b, "", "topics", "create", "orders", "--archive", "--archive-retention", "30d", "--archive-bytes", "1GiB", "--retention", "0", "--retention-bytes", "64KiB", "--segment", "64KiB")
		shown := must(t, b, "", "topics", "show", "orders")
		require.Regexp(t, `archive +yes\n`, shown)
		require.Contains(t, shown, "archive: 0 segments, 0 B\n")
		sent := 0
		for day := 20; day < 24; day++ {
			if day == 22 {
				continue
			}
			at(day)
			produceInParts(t, b, keyedLines(400), "orders", "--split-key", ":")
			sent += 401
			b.Broker.Tend(t.Context())
		}
		facts := parsed(t, must(t, b, "", "topics", "show", "orders", "-o", "json"))
		require.Positive(t, facts["archived"])
		require.Positive(t, facts["archived_bytes"])
		count := func(flags ...string) (n int) {
			return strings.Count(must(t, b, "", append([]string{"consume", "orders"}, flags...)...), "\n")
		}
		require.Less(t, count(), sent/2)
		require.Equal(t, sent, count("--include-deleted"))
		require.Equal(t, sent-1, count("--include-deleted", "--from", "1"))
		require.Equal(t, 5, count("--include-deleted", "--from", "3", "--to", "8"))
		require.Equal(t, sent, count("--from-snapshot", "1999-11-20"))
		require.Equal(t, sent-401, count("--from-snapshot", "1999-11-21"))
		require.Equal(t, 10, count("--from-snapshot", "1999-11-23", "-n", "10"))
		require.Equal(t, float64(401), parsed(t, must(t, b, "", "consume", "orders", "--from-snapshot", "1999-11-23", "--count"))["records"])

		got := talk(b, "", "consume", "orders", "--from-snapshot", "1999-11-22")
		require.NotZero(t, got.code)
		require.Contains(t, got.stderr, "no messages from 1999-11-22; it has messages from 1999-11-20, 1999-11-21, 1999-11-23")
		got = talk(b, "", "consume", "orders", "--from", "1")
		require.NotZero(t, got.code, "without the flag the offset is gone")
		for _, flags := range [][]string{{"--from-snapshot", "yesterday"}, {"--from-snapshot", "1999-11-20", "--from", "1"}, {"--include-deleted", "-g", "g"}} {
			require.Equal(t, cli.ExitUsage, talk(b, "", append([]string{"consume", "orders"}, flags...)...).code, "%v", flags)
		}

		b.Stop()
		v := runLine(commands, nil, "verify", b.Dir())
		require.Zero(t, v.code, v.stderr)
		require.Contains(t, v.stdout, "archived)")
	})
}
