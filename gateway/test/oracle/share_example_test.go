//go:build clients

package oracle

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheManualsShareConsumerSettlesItsJobs(t *testing.T) {
	t.Parallel()
	example := regexp.MustCompile("(?s)```java\n(.*?)```").FindStringSubmatch(readFile(t, repository+"docs/applications/kafka.md"))
	require.NotNil(t, example)
	s := newSide(t, startStandalone(t), "orders")
	s.group = "mailer"
	s.create(1)
	s.publish("ann@example.com", "nobody", "bob@example.com")
	s.must(s.setGroupConfig("share.auto.offset.reset", "earliest"))

	source := filepath.Join(t.TempDir(), "Mailer.java")
	require.NoError(t, os.WriteFile(source, []byte(strings.ReplaceAll(example[1], "127.0.0.1:9092", s.addr)), 0o600))
	mailer := findJDK(t, "kafka").start(t, source) // the launcher compiles a source file
	awaitFrom(t, mailer, "the acknowledgements", func() bool { return s.shareStart() == 3 })
	awaitFrom(t, mailer, "the output", func() bool { return strings.Contains(mailer.Stdout.String(), "bob") })
	require.Equal(t, "mail to ann@example.com\nmail to bob@example.com\n", mailer.Stdout.String())
}
