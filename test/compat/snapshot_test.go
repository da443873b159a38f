package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// changelogWith returns a changelog with an unreleased entry, in which ' stands for a backquote.
func changelogWith(entry string) string {
	return strings.ReplaceAll("# Changelog\n\n## Unreleased\n\n### Upgrading\n\n- "+entry+"\n\n## [0.9.0]\n\n- 'rate' is new.\n", "'", "`")
}

func TestChangelogNamesAFactByItsWords(t *testing.T) {
	for _, c := range []struct {
		entry, fact string
		named       bool
	}{
		{"'retain' is on", "setting retain 275 flag default 0", true},
		{"'Queue.Work' is gone", "method (*client.Queue) Work(int) (error)", true},
		{"'millrace dlq redrive' asks", "dlq redrive jobs --yes: exit 0", true},
		{"'POST /v1/topics/{topic}/trim' asks", `API POST /topics/web/trim {"before":"end"}: 200`, true},
		{"'--ttl' is gone", "command produce: flag --ttl takes a value: true", true},

		{"retain is on", "setting retain 275 flag default 0", false},
		{"'retention' is longer", "setting retention_bytes 3 bytes default 0", false},
		{"'Queue.Work' is gone", "method (*client.Queue) WorkMany(int) (error)", false},
		{"'topics ls' is gone", "ls topics: exit 0", false},
		{"the default is 'true', '0' or '{name}'", "command produce: flag --ttl takes a value: true, default 0", false},
		{"only an earlier release names it", "setting rate 270 default 0", false},
	} {
		require.Equal(t, c.named, unreleasedNames(changelogWith(c.entry)).findIn(c.fact) != "", "%s, %s", c.entry, c.fact)
	}
}

func TestUpdateRemovesOnlyTheFactsThatTheChangelogNames(t *testing.T) {
	dir := t.TempDir()
	s := Snapshot{File: filepath.Join(dir, "tables.txt"), Changelog: filepath.Join(dir, "CHANGELOG.md")}
	const release = "setting fair default 0\nsetting rate default 0\nsetting retain default 0\n"
	require.NoError(t, os.WriteFile(s.File, []byte(release), 0o600))
	require.NoError(t, os.WriteFile(s.Changelog, []byte(changelogWith("'retain' is on.")), 0o600))
	stored := func() string {
		l, err := s.Read()
		require.NoError(t, err)
		return l.String()
	}
	require.NoError(t, s.Check(Parse(release+"setting added default 0\n"), false))

	today := Parse("setting fair default 0\nsetting rate default 1\nsetting retain default 1\n")
	require.ErrorContains(t, s.Check(today, false), "setting retain default 0\t(in the changelog as `retain`)")
	require.Equal(t, release, stored())

	err := s.Check(today, true)
	require.ErrorContains(t, err, "setting rate default 0\t(not in the changelog)")
	require.NotContains(t, err.Error(), "retain")
	require.Equal(t, "setting fair default 0\nsetting rate default 0\n", stored())
}
