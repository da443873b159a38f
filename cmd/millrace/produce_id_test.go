package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestProduceWithAnIDCanBeRepeated(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Contains(t, must(t, b, "", "produce", "t", "one", "--id", "a"), "t/0@0  3 B")
		require.Contains(t, must(t, b, "", "produce", "t", "one", "--id", "a"), "t/0@0  duplicate  3 B")
		require.Contains(t, must(t, b, "", "produce", "t", "one", "--id", "a", "-o", "json"), `"duplicate":true`)
		got := talk(b, "", "produce", "t", "other", "--id", "a")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, `ID "a" was already used for t/0@0`)
		require.Equal(t, cli.ExitUsage, talk(b, "", "produce", "t", "one", "--id", "").code)

		must(t, b, "", "produce", "t", "x", "x", "--id", "file")
		require.Contains(t, talk(b, "x\nx\ny\n", "produce", "t", "--id", "file").stderr, "3 messages acknowledged (2 duplicates)")
		require.Contains(t, must(t, b, `{"id":"a","value":"one"}`+"\n"+`{"id":"b","value":"two"}`, "produce", "t", "--input", "json", "-o", "json"), `"duplicates":1`)
		require.Equal(t, "one\nx\nx\ny\ntwo\n", must(t, b, "", "consume", "t", "--from", "start", "--to", "end"))

		must(t, b, "", "topics", "create", "copy")
		must(t, b, "", "replay", "t", "--into", "copy")
		must(t, b, "", "replay", "t", "--into", "copy", "--resume=false")
		require.Len(t, must(t, b, "", "consume", "copy", "--from", "start", "--to", "end"), 2*len("one\nx\nx\ny\ntwo\n"))
	})
}

func TestTheIDOfACancelledMessageFailsUntilItIsFreed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "4")
		ticket := func(id string) string {
			return parsed(t, must(t, b, "", "produce", "t", "v", "--id", id, "--delay", "1h", "-o", "json"))["ticket"].(string)
		}
		kept, freed := ticket("kept"), ticket("freed")
		must(t, b, "", "delay", "cancel", kept)
		must(t, b, "", "delay", "cancel", freed, "--free-id")
		for _, clean := range []bool{false, true, true} { // from memory, the log, and a checkpoint
			got := talk(b, "", "produce", "t", "v", "--id", "kept", "-q")
			require.NotEqual(t, cli.ExitOK, got.code)
			require.Contains(t, got.stderr, "ID_CONFLICT")
			require.Contains(t, got.stderr, "millrace delay cancel --free-id "+kept)
			b.Restart(clean)
		}
		got := talk(b, `{"id":"freed","value":"new"}`+"\n"+`{"id":"kept","value":"v"}`, "produce", "t", "--input", "json", "-o", "json")
		require.NotEqual(t, cli.ExitOK, got.code)
		require.Contains(t, got.stderr, "1 message acknowledged, 1 failed: ID_CONFLICT")
		require.Contains(t, talk(b, "", "produce", "t", "other", "--id", "kept").stderr, "which was cancelled")

		must(t, b, "", "delay", "cancel", kept, "--free-id")
		require.Equal(t, cli.ExitNotFound, talk(b, "", "delay", "cancel", kept, "--free-id").code)
		require.NotContains(t, must(t, b, "", "produce", "t", "v", "--id", "kept"), "duplicate")

		delivered := ticket("delivered")
		must(t, b, "", "delay", "now", delivered)
		testenv.Sleep(settle)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "delay", "cancel", delivered, "--free-id").code)
		require.Contains(t, must(t, b, "", "produce", "t", "v", "--id", "delivered"), "duplicate  1 B")
		require.Contains(t, must(t, b, "", "consume", "t", "--count"), `"records":3`)
	})
}
