//go:build unix

package outbox

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The tables and rows are those of store_outbox in test/compat/testdata/make-data.sh.
func TestRowsOfTheReleaseArePublished(t *testing.T) {
	system.DependOnSources()
	for _, r := range compat.Releases {
		if !r.Since("0.9.0") {
			continue
		}
		t.Run(r.Version, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, compat.Unpack("../../../test/compat/testdata/"+r.Version+"/outbox.tar.gz", dir))
			withEachDatabase(t, func(f *fixture) { f.publishStoredRows(dir) })
		})
	}
}

func (f *fixture) publishStoredRows(dir string) {
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(f, err)
		return string(text)
	}
	schemas := map[outbox.Dialect]string{outbox.PostgreSQL: "postgresql.sql", outbox.SQLite: "sqlite.sql"}
	f.exec(`DROP TABLE millrace_outbox`)
	f.exec(read(schemas[f.table.Dialect]))
	for line := range strings.Lines(read("messages")) {
		f.addLine("sales", strings.TrimSuffix(line, "\n"))
	}

	f.topic("sales")
	f.relay(outbox.RelayOptions{})
	f.awaitRows("sales", 0, 0)
	require.Equal(f, []string{"\x00\xff", `{"total":5}`, "é"}, f.values("sales"))
	ids := []string{"from-go", "from-python", "from-typescript"}
	for i, r := range f.records("sales") {
		require.Equal(f, ids[i], r.MessageID())
		require.Equal(f, "ann", string(r.Key))
		require.Equal(f, client.High, r.Lane)
		require.Contains(f, r.HeaderList(), client.Header{Name: "type", Value: []byte("sold")})
	}
}
