package serve

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheLastLinesAreKeptAndAllAreWritten(t *testing.T) {
	var out bytes.Buffer
	j := NewJournal(&out, slog.LevelInfo, time.Now)
	lines, last, more := j.After(0, 10)
	require.Empty(t, lines)
	require.Zero(t, last)
	require.False(t, more)
	for i := range maxJournalLines + 5 {
		fmt.Fprintf(j, "line %d\n", i+1)
	}
	require.Equal(t, maxJournalLines+5, strings.Count(out.String(), "\n"))
	lines, last, more = j.After(0, 2)
	require.Equal(t, []string{"line 6", "line 7"}, lines, "the oldest are gone")
	require.EqualValues(t, 7, last)
	require.True(t, more)
	lines, last, more = j.After(last, 2*maxJournalLines)
	require.Len(t, lines, maxJournalLines-2)
	require.Equal(t, fmt.Sprint("line ", maxJournalLines+5), lines[len(lines)-1])
	require.False(t, more)
	again, same, more := j.After(last, 10)
	require.Empty(t, again)
	require.Equal(t, last, same)
	require.False(t, more)
	_, past, _ := j.After(last+100, 10)
	require.Equal(t, last, past, "a number of an earlier life of the broker")
	fmt.Fprintf(j, "%s\n", strings.Repeat("x", 2*maxJournalLine))
	lines, _, _ = j.After(last, 10)
	require.Len(t, lines[0], maxJournalLine)
	require.Contains(t, out.String(), strings.Repeat("x", 2*maxJournalLine), "it is cut here alone")
}

func TestTemporaryLevelExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := NewJournal(&bytes.Buffer{}, slog.LevelInfo, time.Now)
		j.For(slog.LevelDebug, time.Minute)
		level, configured, left := j.State()
		require.Equal(t, slog.LevelDebug, level)
		require.Equal(t, slog.LevelInfo, configured)
		require.Equal(t, time.Minute, left)
		<-time.After(59 * time.Second)
		require.Equal(t, slog.LevelDebug, j.Level())
		j.For(slog.LevelWarn, time.Hour) // the first timer must not end this level
		<-time.After(2 * time.Second)
		require.Equal(t, slog.LevelWarn, j.Level())
		<-time.After(time.Hour)
		synctest.Wait()
		require.Equal(t, slog.LevelInfo, j.Level())
		j.For(slog.LevelDebug, 0)
		<-time.After(48 * time.Hour)
		level, _, left = j.State()
		require.Equal(t, slog.LevelDebug, level, "until it is set again")
		require.Zero(t, left)
		j.For(slog.LevelDebug, time.Minute)
		j.Configure(slog.LevelError)
		<-time.After(time.Hour)
		require.Equal(t, slog.LevelError, j.Level(), "a reload ends what was set for a while")
	})
}
