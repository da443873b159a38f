package docstest

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// repository is the root of the repository. The tests name files by their paths below it.
var repository = os.DirFS("../..")

// absolutePath returns the location of a file of the repository.
func absolutePath(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("../..", name))
	require.NoError(t, err)
	return path
}

// documents are the texts whose commands, examples and test names are held to be true.
func documents(t *testing.T) map[string]string {
	t.Helper()
	names := []string{"README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"}
	for _, pattern := range []string{"docs/*.md", "docs/*/*.md"} {
		more, err := fs.Glob(repository, pattern)
		require.NoError(t, err)
		names = append(names, more...)
	}
	texts := map[string]string{}
	for _, name := range names {
		b, err := fs.ReadFile(repository, name)
		require.NoError(t, err)
		texts[name] = string(b)
	}
	return texts
}

var block = regexp.MustCompile("(?s)```([\\w ]+)\n(.*?)```")

// blocks returns the fenced blocks of a language, except those with a further word, such as "go fragment".
func blocks(text, language string) (found []string) {
	for _, m := range block.FindAllStringSubmatch(text, -1) {
		if m[1] == language {
			found = append(found, m[2])
		}
	}
	return found
}

// bounded runs a command with everything that it starts, for two minutes at most: a block that
// waits for what never comes says so with what it printed until then.
func bounded(t *testing.T, make func(context.Context) *exec.Cmd) ([]byte, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cmd := make(ctx)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, err := cmd.CombinedOutput()
	return out, errors.Join(err, ctx.Err())
}

// TestEveryCommandOfTheDocumentsWorks runs each sh block against a broker whose data lie in
// ./data, and each go block as a program or a test. The two make targets are only looked up: one would
// not end, the other runs this test.
func TestEveryCommandOfTheDocumentsWorks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	build(t, filepath.Join(dir, "bin", "millrace"))
	at := startBroker(t, dir, "--api", "127.0.0.1:0")
	root := absolutePath(t, ".")
	ran := 0
	texts := documents(t)
	delete(texts, tutorial) // TestTutorial runs it
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		text := texts[name]
		for _, script := range blocks(text, "sh") {
			script = regexp.MustCompile(`(?m)^make ([a-z]+).*$`).ReplaceAllString(script, "make -n -C '"+root+"' $1 > /dev/null")
			script = strings.ReplaceAll(script, "127.0.0.1:7680", at.API)
			out, err := bounded(t, func(ctx context.Context) *exec.Cmd {
				cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
				cmd.Dir = dir
				cmd.Env = append(os.Environ(), "MILLRACE_ADDR="+at.Client, "HTTP="+at.HTTP, "PATH="+dir+"/bin:"+os.Getenv("PATH"))
				return cmd
			})
			require.NoError(t, err, "%s:\n%s\nprinted:\n%s", name, script, out)
			ran++
		}
		for _, program := range blocks(text, "go") {
			file, verb := filepath.Join(dir, "main.go"), []string{"run"}
			if strings.Contains(program, "*testing.T") {
				file, verb = filepath.Join(dir, "main_test.go"), []string{"test", "-vet=off"} // vet would analyze every dependency
			}
			require.NoError(t, os.WriteFile(file, []byte(program), 0o600))
			out, err := bounded(t, func(ctx context.Context) *exec.Cmd {
				cmd := exec.CommandContext(ctx, "go", append(verb, file)...)
				cmd.Env = append(os.Environ(), "MILLRACE_ADDR="+at.Client)
				return cmd
			})
			require.NoError(t, err, "%s: %s", name, out)
			for _, line := range regexp.MustCompile(`(?m)^\s*fmt\.Print.* // (.*)$`).FindAllStringSubmatch(program, -1) {
				require.Contains(t, string(out), line[1], name)
			}
			ran++
		}
	}
	require.GreaterOrEqual(t, ran, 4)
}

// build links the binary to where the documents expect it.
func build(t *testing.T, to string) {
	t.Helper()
	binary := system.Binary(t)
	require.NoError(t, os.MkdirAll(filepath.Dir(to), 0o700))
	require.NoError(t, os.Symlink(binary, to))
}

// startBroker runs the built broker in dir until the test ends.
func startBroker(t *testing.T, dir string, flags ...string) system.Ports {
	t.Helper()
	cmd := exec.Command(filepath.Join(dir, "bin", "millrace"),
		append([]string{"server", "--data-dir", "data", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"}, flags...)...)
	cmd.Dir = dir
	s := system.StartServer(t, cmd).Ready(t)
	t.Cleanup(func() { s.Stop(t) })
	return s.Ports
}

// TestEveryTestThatTheDocumentsNameExists keeps the guarantees honest.
func TestEveryTestThatTheDocumentsNameExists(t *testing.T) {
	have := map[string]bool{}
	err := fs.WalkDir(system.Repository("../.."), ".", func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Name() == "node_modules" {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		b, err := fs.ReadFile(repository, path)
		for _, m := range regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark)\w+)\(`).FindAllSubmatch(b, -1) {
			have[string(m[1])] = true
		}
		return err
	})
	require.NoError(t, err)
	named := 0
	for name, text := range documents(t) {
		for _, m := range regexp.MustCompile("`((?:Test|Fuzz|Benchmark)[A-Z]\\w+)`").FindAllStringSubmatch(text, -1) {
			require.True(t, have[m[1]], "%s names %s, which does not exist", name, m[1])
			named++
		}
	}
	require.Positive(t, named)
}

var (
	link    = regexp.MustCompile(`\]\(([\w./-]*)(?:#([^)]*))?\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	fence   = regexp.MustCompile("(?ms)^```.*?^```")
)

// anchorsOf returns "PATH#ANCHOR" for each heading.
func anchorsOf(texts map[string]string) map[string]bool {
	anchors := map[string]bool{}
	for name, text := range texts {
		for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(text, ""), -1) {
			anchors[name+"#"+anchor(m[1])] = true
		}
	}
	return anchors
}

// TestDocumentLinksResolve checks that each relative link names a file, and each anchor a heading.
func TestDocumentLinksResolve(t *testing.T) {
	texts := documents(t)
	anchors := anchorsOf(texts)
	for name, text := range texts {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(text, ""), -1) {
			target := name
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(name), m[1])
			}
			_, page := texts[target]
			if _, err := fs.Stat(repository, target); err != nil || page && m[2] != "" && !anchors[target+"#"+m[2]] {
				t.Errorf("%s: broken link %s", name, m[0][1:])
			}
		}
	}
}

func TestDocumentsHaveARunbookForEveryAlert(t *testing.T) {
	anchors := anchorsOf(documents(t))
	text, err := fs.ReadFile(repository, "deploy/alerts.yml")
	require.NoError(t, err)
	runbook := regexp.MustCompile(`(?m)^ +runbook_url: "https://github\.com/millrace-mq/millrace/blob/main/(docs/operations/.+)"$`)
	rules := strings.Split(string(text), "- alert: ")[1:]
	require.NotEmpty(t, rules)
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		m := runbook.FindStringSubmatch(rule)
		require.NotNil(t, m, "%s has no runbook_url in docs/operations", name)
		require.True(t, anchors[m[1]], "%s links to %s, which is not a heading", name, m[1])
	}
}

// TestDocumentsThatReleasesNameExist keeps the paths and sections that released programs and deployment files print.
func TestDocumentsThatReleasesNameExist(t *testing.T) {
	for _, page := range []string{
		"operations/cluster", "operations/cluster-failures", "operations/deployment", "operations/security",
	} {
		require.FileExists(t, absolutePath(t, "docs/"+page+".md"))
	}
	anchors := anchorsOf(documents(t))
	for _, section := range []string{"scraping", "a-full-disk"} {
		require.True(t, anchors["docs/operations/operations.md#"+section], section)
	}
}

// TestOldReleasesAreOnOnePage keeps the exceptions for old releases out of the reference and the operators' pages.
func TestOldReleasesAreOnOnePage(t *testing.T) {
	mayNameReleases := []string{
		"docs/reference/config.md",   // the values of upgrade.hold
		"docs/reference/protocol.md", // a client must work with every release
		"docs/operations/upgrade.md",
		"docs/operations/benchmarks.md", // the builds that were measured
	}
	release := regexp.MustCompile(`\s0\.[1-9][0-9]?\.0\b`)
	for name, text := range documents(t) {
		dir := filepath.Dir(name)
		covered := dir == "docs/reference" || dir == "docs/operations"
		if !covered || slices.Contains(mayNameReleases, name) {
			continue
		}
		if found := release.FindString(text); found != "" {
			t.Errorf("%s names the release%s: move the note to docs/operations/upgrade.md", name, found)
		}
	}
}

// TestApplicationPagesHaveNoHistory keeps releases out of the pages that a newcomer reads.
func TestApplicationPagesHaveNoHistory(t *testing.T) {
	history := regexp.MustCompile(`\b0\.[1-9]\d*\.0\b`)
	for name, text := range documents(t) {
		if filepath.Dir(name) == "docs/applications" {
			require.Empty(t, history.FindString(text), "%s: state the fact in place, or in docs/operations/upgrade.md", name)
		}
	}
}
