package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/produce"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// numberedLines returns lines of about size bytes that begin with their number.
func numberedLines(n, size int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "%d %s\n", i+1, strings.Repeat("x", size))
	}
	return b.String()
}

// slowWorker finishes one job of t's queue q every 3 s until the test ends.
func slowWorker(t *testing.T, b *brokertest.Broker) {
	q, err := b.Client().Queue("t", "q")
	require.NoError(t, err)
	done := make(chan error)
	go func() {
		done <- q.Work(t.Context(), 1, func(context.Context, *client.Delivery) error { time.Sleep(3 * time.Second); return nil })
	}()
	t.Cleanup(func() { require.NoError(t, <-done) })
}

func TestProduceWaitsWhileAFullTopicMakesProgress(t *testing.T) {
	for _, c := range []struct {
		input string
		args  []string
		full  int // partitions
	}{
		{numberedLines(50, 200<<10), nil, 4}, // more than the producer's buffer
		{"", []string{"one", "--partition", "1"}, 4},
		{"a\nb\n", []string{"--atomic", "--partition", "0"}, 1},
	} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", "topics", "create", "t", "-p", "4", "--max-backlog", "4")
			must(t, b, "", "subs", "create", "t", "q")
			for n := range c.full {
				must(t, b, numberedLines(12, 1), "produce", "t", "--atomic", "--partition", strconv.Itoa(n))
			}
			slowWorker(t, b)
			args := append([]string{"produce", "t"}, c.args...)
			got := talk(b, c.input, append(args, "--timeout", "10s")...)
			require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
			require.NotContains(t, got.stderr, "no answer in time")
			got = talk(b, c.input, args...)
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
		})
	}
}

// linesIn lists the lines of inclusive ranges.
func linesIn(ranges [][2]int64) (lines []int64) {
	for _, r := range ranges {
		for line := r[0]; line <= r[1]; line++ {
			lines = append(lines, line)
		}
	}
	return lines
}

func TestStoppedProduceNamesTheStoredLines(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2", "--max-backlog", "200")
		must(t, b, numberedLines(100, 1), "produce", "t", "--atomic", "--partition", "0")
		var input string
		var stored, notStored []int64
		for line := int64(1); line <= 20; line++ {
			input += fmt.Sprintf("%d:v\n", line)
			if protocol.KeyHashMurmur2.Partition(fmt.Append(nil, line), 2) == 1 {
				stored = append(stored, line)
			} else {
				notStored = append(notStored, line)
			}
		}
		require.Greater(t, len(stored), 1)
		got := talk(b, input, "produce", "t", "--split-key", ":", "-o", "json")
		require.Equal(t, cli.ExitTimeout, got.code, "nothing consumes the topic: %s", got.stderr)
		facts := decodeJSON[produce.StreamFacts](t, got.stdout)
		require.Equal(t, stored, linesIn(facts.Stored))
		require.Equal(t, notStored, linesIn(facts.NotStored))
		require.Empty(t, facts.Unknown)
		require.Zero(t, facts.UnsentFrom)

		got = talk(b, `{"value":"a"}`+"\n"+`{"value":"b"}`+"\nbad\n", "produce", "u", "--input", "json", "-q")
		require.Contains(t, got.stderr, "stored: lines 1-2\nnot sent: lines from 3 on\n")
	})
}

func TestStoppedProduceGivesTheReasonBeforeALongListOfLines(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2", "--max-backlog", "2000")
		must(t, b, numberedLines(1000, 1), "produce", "t", "--atomic", "--partition", "0")
		got := talk(b, numberedLines(500, 1), "produce", "t", "--split-key", " ", "-q")
		require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
		require.Regexp(t, `^reason: .*max_backlog.*\nstored: lines [-,\d]+\nnot stored: lines [-,\d]+\n`, got.stderr)
	})
}

func TestProduceEndsSoonAfterItsFirstTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "--max-backlog", "1")
		must(t, b, "", "produce", "t", "x")
		late, feed := io.Pipe()
		go func() {
			time.Sleep(9 * time.Second)
			_, _ = io.WriteString(feed, "late\n") // the test fails without it
			feed.Close()
		}()
		for _, input := range []io.Reader{io.MultiReader(strings.NewReader("a\n"), late), strings.NewReader(numberedLines(50, 200<<10))} {
			began := time.Now()
			got := talkContext(t.Context(), b, input, "produce", "t", "--timeout", "10s")
			require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
			require.Regexp(t, `stored: none\nnot stored: lines 1-\d+\n`, got.stderr)
			require.NotContains(t, got.stderr, "no answer in time")
			require.LessOrEqual(t, time.Since(began), 11*time.Second)
		}
	})
}
