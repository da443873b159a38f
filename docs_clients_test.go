//go:build clients

package millrace_test

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// toolsPython returns the interpreter of .ci/tools, which has httptools and the build backend.
func toolsPython(t *testing.T) string {
	python, err := filepath.Abs("bin/tools/.python/bin/python3")
	require.NoError(t, err)
	return system.Tool(t, python)
}

func TestManualTutorialInPython(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	r.follow(strings.Replace(tutorialIn(t, "Python"), "python3 -m venv", "'"+toolsPython(t)+"' -m venv", 1))
}

func TestManualTutorialInJavaScript(t *testing.T) {
	t.Parallel()
	system.Tool(t, "npm")
	r := newReader(t)
	// The build writes into the package's directory, so it gets a copy.
	r.run(`tar -c -C millrace/client --exclude node_modules --exclude dist typescript | tar -x
export npm_config_prefer_offline=true npm_config_audit=false npm_config_update_notifier=false`)
	r.follow(strings.ReplaceAll(tutorialIn(t, "JavaScript"), "../millrace/client/", "../"))
}

// TestManualPythonExamples runs the python blocks of each page as one program, beside the page's workers.
func TestManualPythonExamples(t *testing.T) {
	t.Parallel()
	python := toolsPython(t)
	source, err := filepath.Abs("client/python")
	require.NoError(t, err)
	for name, text := range documents(t) {
		program := strings.Join(blocks(text, "python"), "\n")
		if program == "" || name == tutorial {
			continue
		}
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			build(t, filepath.Join(dir, "bin", "millrace"))
			at := startBroker(t, dir, "--api", "127.0.0.1:0")
			start := func(program string) *system.Process {
				cmd := exec.Command(python, "-B", "-c", program)
				cmd.Dir = dir
				cmd.Env = []string{"PYTHONPATH=" + source, "MILLRACE_URL=http://" + at.API, "PATH=" + dir + "/bin"}
				return system.Start(t, cmd)
			}
			for _, worker := range blocks(text, "python worker") {
				defer start(worker).Stop(t)
			}
			var want strings.Builder
			for _, m := range regexp.MustCompile(`(?m)^ *print\(.*  # (.*\n)`).FindAllStringSubmatch(program, -1) {
				want.WriteString(m[1])
			}
			p := start(program)
			require.Zero(t, p.Wait(t), "%s", &p.Stderr)
			require.Equal(t, want.String(), p.Stdout.String())
		})
	}
}
