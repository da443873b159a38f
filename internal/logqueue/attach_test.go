package logqueue

import (
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/display"
)

func TestAttachEscapesTextOnlyIfStandardErrorDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const line = "topic \x1b[2J\n"
		logged := func(wrap func(*os.File) io.Writer) string {
			file, err := os.Create(filepath.Join(t.TempDir(), "log"))
			require.NoError(t, err)
			defer file.Close()
			w := Attach(wrap(file), ServerWait)
			defer Of(w).File().Close()
			fmt.Fprint(w, line)
			Of(w).Flush()
			text, err := os.ReadFile(file.Name())
			require.NoError(t, err)
			return string(text)
		}
		require.Equal(t, line, logged(func(f *os.File) io.Writer { return f }))

		escaped := logged(func(f *os.File) io.Writer { return display.NewWriter(f) })
		require.Contains(t, escaped, "[2J")
		require.NotContains(t, escaped, "\x1b")
	})
}

// Libraries write to the standard logger, and would otherwise wait for a blocked log.
func TestTheStandardLoggerUsesTheQueueOfStandardError(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer file.Close()
	stderr, output := os.Stderr, log.Writer()
	defer func() {
		os.Stderr = stderr
		log.SetOutput(output)
	}()

	other := Of(Attach(file, ServerWait))
	defer other.File().Close()
	require.Same(t, output, log.Writer())

	os.Stderr = file
	q := Of(Attach(file, ServerWait))
	defer q.File().Close()
	require.Same(t, q, log.Writer())
}
