package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTopicsKeysKeepsEachKeyOnItsLine(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "1")
		require.Equal(t, "no messages\n", must(t, b, "", "topics", "keys", "t"))
		must(t, b, "a\nb\n", "produce", "t", "-k", "\x1b[2J\n\xff")
		must(t, b, "c\n", "produce", "t", "-k", "(no key)")
		must(t, b, "d\n", "produce", "t")
		require.Contains(t, must(t, b, "", "topics", "keys", "t"), `: 2 keys

 SHARE  MESSAGES  PARTITION  KEY
 50.0%         2          0  "\x1b[2J\n\xff"
 25.0%         1          0  "(no key)"
 25.0%         1          -  (no key)
`)
		require.EqualValues(t, 1, parsed(t, must(t, b, "", "topics", "keys", "t", "-o", "json"))["without_key"])
		require.Equal(t, cli.ExitUsage, talk(b, "", "topics", "keys", "t", "--last", "200000").code)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "topics", "keys", "missing").code)
	})
}
