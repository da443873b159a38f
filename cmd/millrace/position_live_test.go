package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAPreviewShowsTheTimeThatItUnderstood(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "a\n", "produce", "t")
		must(t, b, "", "queues", "create", "t", "q")
		now := time.Now().Truncate(time.Second)
		inKolkata := now.Add(-2 * time.Hour).In(time.FixedZone("", 330*60)).Format("2006-01-02 15:04:05.000 -07:00")
		zoneless := now.Add(3 * time.Hour).UTC().Format(time.DateTime)
		for _, command := range [][]string{{"topics", "trim", "t"}, {"queues", "rewind", "t", "q"}, {"groups", "seek", "g", "t"}} {
			notices := func(to string) string { return talk(b, "", append(command, "--dry-run", "--to", to)...).stderr }
			require.Contains(t, notices(inKolkata), "the position is "+now.Add(-2*time.Hour).UTC().Format(time.RFC3339)+" (2h")
			require.Contains(t, notices(zoneless), "the position is "+now.Add(3*time.Hour).UTC().Format(time.RFC3339)+" (in ")
			require.NotContains(t, notices("start"), "the position is")
		}
	})
}
