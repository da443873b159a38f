package system

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func write(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o755))
	require.NoError(t, os.WriteFile(name, []byte(text), 0o644))
}

// Each case runs in a child process, which writes the log from which go test derives the inputs of a result.
func TestInputsOfCachedResults(t *testing.T) {
	Test(t)
	cases := map[string]struct {
		use       func(t *testing.T)
		want, not string
	}{
		"Binary":  {use: func(t *testing.T) { Binary(t) }, want: "getenv TEST_SOURCES\n", not: "/bin/test"},
		"Gateway": {use: func(t *testing.T) { Gateway(t) }, want: "getenv TEST_GATEWAY_SOURCES\n", not: "/bin/test"},
		"Tool":    {use: func(t *testing.T) { Tool(t, "sh") }, want: "getenv TEST_SOURCES\n", not: "GATEWAY"},
		"Start":   {use: func(t *testing.T) { Start(t, exec.Command("true")) }, want: "getenv TEST_SOURCES\n", not: "GATEWAY"},
		"Fixture": {use: func(t *testing.T) { DependOnFixture(t, "..") }, want: "open ../system\n", not: "SOURCES"},
		"Repository": {
			use: func(t *testing.T) {
				require.NoError(t, fs.WalkDir(Repository(".."), ".", func(_ string, _ fs.DirEntry, err error) error { return err }))
			},
			want: "open ../system\n",
			not:  "open ../.\n",
		},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			if os.Getenv("TEST_CHILD") != "" {
				c.use(t)
				return
			}
			file := filepath.Join(t.TempDir(), "log")
			cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.testlogfile="+file)
			cmd.Env = append(os.Environ(), "TEST_CHILD=1")
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			log, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Contains(t, string(log), c.want)
			require.NotContains(t, string(log), c.not)
		})
	}
}

func TestChecksumCoversWhatChildProcessesRead(t *testing.T) {
	root := t.TempDir()
	script, err := os.ReadFile("../../../.ci/checksum")
	require.NoError(t, err)
	write(t, filepath.Join(root, ".ci/checksum"), string(script))
	checksum := func() string {
		cmd := exec.Command(Tool(t, "bash"), filepath.Join(root, ".ci/checksum"), ".")
		cmd.Env = []string{"PATH=/usr/bin:/bin:" + filepath.Join(root, "bin/tools")}
		out, err := cmd.Output()
		require.NoError(t, err)
		return string(out)
	}
	for file, counts := range map[string]bool{
		"cmd/main.go":        true,
		"deploy/alerts.yml":  true,
		"testdata/data/NODE": true,
		"bin/tools/promtool": true,
		"cmd/main_test.go":   false,
		"docs/page.md":       false,
		"gateway/main.go":    false,
		"bin/millrace":       false,
		".git/index":         false,
	} {
		before := checksum()
		write(t, filepath.Join(root, file), "text")
		require.Equal(t, counts, checksum() != before, file)
	}
	before := checksum()
	require.NoError(t, os.Chmod(filepath.Join(root, "deploy/alerts.yml"), 0o755))
	require.NotEqual(t, before, checksum(), "the permission to execute")
}

// Other packages build at the same time, so this test has a program of its own.
func TestBinaryHasAFixedTime(t *testing.T) {
	info, err := os.Stat(Binary(t, "cachetest"))
	require.NoError(t, err)
	require.True(t, info.ModTime().Equal(binaryTime), "%v", info.ModTime())
}
