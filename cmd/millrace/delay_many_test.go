package main

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// delayedTickets publishes delayed messages to t, and returns their tickets.
func delayedTickets(t *testing.T, b *brokertest.Broker, lines string, flags ...string) (tickets []string) {
	must(t, b, lines, append([]string{"produce", "t", "-", "--delay", "1h", "-q"}, flags...)...)
	for line := range strings.Lines(must(t, b, "", "delay", "ls", "t", "-n", "0", "-o", "json")) {
		tickets = append(tickets, parsed(t, line)["ticket"].(string))
	}
	return tickets
}

func TestManyTicketsShareTheirFlushes(t *testing.T) {
	for _, command := range []string{"cancel", "cancel --free-id", "now", "move --at +2h"} {
		testenv.Run(t, func(t *testing.T) {
			var flushes atomic.Int64
			count := func(op vfs.Op) error {
				if op.Kind == vfs.OpSync {
					flushes.Add(1)
				}
				return nil
			}
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, count) }})
			must(t, b, "", "topics", "create", "t", "--partitions", "2")
			var lines strings.Builder
			for i := range 450 {
				fmt.Fprintf(&lines, "k%d:v\n", i)
			}
			tickets := delayedTickets(t, b, lines.String(), "--split-key", ":")
			require.Len(t, tickets, 450)
			index := func(ticket string) string { return ticket[len("t/0"):] }
			slices.SortStableFunc(tickets, func(a, b string) int { return strings.Compare(index(a), index(b)) })

			testenv.Sleep(settle)
			flushes.Store(0)
			out := must(t, b, "", slices.Concat(strings.Fields("delay "+command+" -o csv"), tickets)...)
			require.Less(t, flushes.Load(), int64(20), command)
			_, rows, _ := strings.Cut(out, "\n")
			require.Equal(t, strings.Join(tickets, ",true\n")+",true\n", rows, command)
			testenv.Sleep(settle)
			require.Empty(t, must(t, b, "", "delay", "ls", "t", "--before", "+90m", "-o", "json"), command)
		})
	}
}

func TestTicketsAreDeliveredInTheOrderGiven(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		tickets := delayedTickets(t, b, "a\nb\nc\n")
		must(t, b, "", "delay", "now", tickets[2], tickets[0], tickets[1], tickets[2])
		require.Equal(t, "c\na\nb\n", must(t, b, "", "consume", "t", "--from", "start", "-n", "3", "-f", `%s\n`))
	})
}

func TestAnUnknownTicketDoesNotStopTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		tickets := delayedTickets(t, b, "a\nb\n")
		got := talk(b, "", "delay", "cancel", tickets[0], "t/0#77", tickets[1], "-o", "csv")
		require.Equal(t, cli.ExitNotFound, got.code, got.stderr)
		require.Equal(t, "ticket,cancelled\n"+tickets[0]+",true\nt/0#77,false\n"+tickets[1]+",true\n", got.stdout)
	})
}

func TestManyTicketsSurviveALostAnswer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var b *brokertest.Broker
		var loseAnswer atomic.Bool
		drop := func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && loseAnswer.Swap(false) {
				b.DropConnections()
			}
			return nil
		}
		b = testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, drop) }})
		tickets := delayedTickets(t, b, "a\nb\n")
		lossy := func(command string) (code int, stdout, stderr string) {
			testenv.Sleep(settle)
			loseAnswer.Store(true)
			got := talk(b, "", slices.Concat(strings.Fields("delay "+command+" -o csv"), tickets)...)
			require.False(t, loseAnswer.Load())
			return int(got.code), got.stdout, got.stderr
		}
		moved := "ticket,moved\n" + tickets[0] + ",true\n" + tickets[1] + ",true\n"

		code, stdout, stderr := lossy("move --at +2h")
		require.Zero(t, code, stderr)
		require.Equal(t, moved, stdout)

		code, stdout, stderr = lossy("move --at +3h t/0#77")
		require.NotZero(t, code)
		require.Equal(t, moved, stdout)
		require.Regexp(t, "t/0#77: .*UNKNOWN_OUTCOME.*no longer waiting", stderr)

		// The first attempt cancels them, so the retry must not report that they were not cancelled.
		code, stdout, stderr = lossy("cancel")
		require.NotZero(t, code)
		require.Empty(t, stdout)
		require.Regexp(t, strings.Join(tickets, ", ")+": .*UNKNOWN_OUTCOME.*no longer waiting", stderr)
	})
}

func TestAFailedRequestNamesItsTickets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		tickets := delayedTickets(t, b, strings.Repeat("a\n", 13))
		b.Fail("SCHEDULE_CANCEL_MANY", 1, protocol.TooLarge)
		got := talk(b, "", append([]string{"delay", "cancel"}, tickets...)...)
		named := strings.Join(tickets[:10], ", ")
		require.Contains(t, got.stderr, named+" and 3 more of that partition, up to "+tickets[12])
	})
}
