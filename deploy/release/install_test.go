// Package release tests go install, and the sources for other platforms.
// The tests of the files that build.sh writes are in test/deploy.
package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	module  = "github.com/millrace-mq/millrace"
	broker  = module + "/cmd/millrace"
	gateway = module + "/gateway/cmd/millrace-gateway"

	// The installed programs only print their versions.
	unoptimized = "'-gcflags=" + module + "/...=-N -l -dwarf=false'"
)

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	require.NoError(t, err, "%s %s\n%s", program, args, out)
	return strings.TrimSpace(string(out))
}

// serveClone changes to a new directory, where "origin" is a clone of HEAD without tags. The go command fetches this
// project from there into an empty module cache, and installs into "bin".
func serveClone(t *testing.T) {
	shallow, err := exec.Command("git", "rev-parse", "--is-shallow-repository").Output()
	if err != nil || string(shallow) != "false\n" {
		t.Skip("needs the git history")
	}
	dir := t.TempDir()
	origin := filepath.Join(dir, "origin")
	run(t, "git", "clone", "--quiet", "--no-tags", "../..", origin)
	run(t, "git", "-C", origin, "checkout", "--quiet", "-B", "main")
	for name, value := range map[string]string{
		"GIT_CONFIG_GLOBAL": filepath.Join(dir, "gitconfig"),
		"GOPRIVATE":         module,
		"GOPROXY":           "file://" + run(t, "go", "env", "GOMODCACHE") + "/cache/download," + run(t, "go", "env", "GOPROXY"),
		"GOMODCACHE":        filepath.Join(dir, "modules"),
		"GOFLAGS":           os.Getenv("GOFLAGS") + " -trimpath -modcacherw " + unoptimized,
		"GOBIN":             filepath.Join(dir, "bin"),
	} {
		t.Setenv(name, value)
	}
	t.Chdir(dir)
	run(t, "git", "config", "--global", "url.file://"+origin+".insteadOf", "https://"+module)
	run(t, "git", "config", "--global", "user.name", "test")
	run(t, "git", "config", "--global", "user.email", "")
}

// Both programs are installed with the pinned version of the broker's module, so that it is compiled once.
func TestGoInstallWithoutTags(t *testing.T) {
	tags, _ := exec.Command("git", "tag", "--list", "gateway/v*").Output() // without git, serveClone skips the test
	serveClone(t)
	if len(tags) > 0 { // @latest is a release, so the last commit need only work with the pin that the next one will make
		run(t, "origin/gateway/mod.sh", "pin")
		run(t, "git", "-C", "origin", "commit", "--all", "--message", "pin")
	}
	text, err := os.ReadFile("origin/gateway/go.mod")
	require.NoError(t, err)
	pinned := string(regexp.MustCompile(module + ` (v\S+)`).FindSubmatch(text)[1])
	if !strings.HasPrefix(pinned, "v0.0.0-") {
		// A release is tagged at the commit that pins it.
		run(t, "git", "-C", "origin", "tag", pinned, run(t, "git", "-C", "origin", "log", "-1", "--format=%H", "-S", module+" "+pinned+"\n", "gateway/go.mod"))
	}
	out, err := exec.Command("go", "install", gateway+"@latest").CombinedOutput()
	require.NoError(t, err, "%s\nIf the gateway needs a newer broker than %s, run gateway/mod.sh pin and commit the result.", out, pinned)
	require.Regexp(t, `^millrace-gateway \d+\.\d+\.\d+`, run(t, "bin/millrace-gateway", "--version"))

	run(t, "go", "install", broker+"@"+pinned)
	require.Regexp(t, `^millrace v?\d+\.\d+\.\d+`, run(t, "bin/millrace", "version"))
}

// The steps of docs/contributing/development.md#releasing. With -n, go install fetches and resolves everything but compiles nothing.
func TestGoInstallOfARelease(t *testing.T) {
	serveClone(t)
	require.Error(t, exec.Command("origin/gateway/mod.sh", "pin", "0.99.0").Run())
	run(t, "origin/gateway/mod.sh", "pin", "v0.99.0")
	run(t, "go", "-C", "origin/gateway", "list", "-deps", gateway) // the checkout works before the tag exists
	run(t, "git", "-C", "origin", "commit", "--all", "--message", "release")
	run(t, "git", "-C", "origin", "tag", "v0.99.0")
	run(t, "git", "-C", "origin", "tag", "gateway/v0.99.0")

	for program, sources := range map[string]string{broker: "@v0.99.0/cmd/millrace", gateway: "/gateway@v0.99.0/cmd/millrace-gateway"} {
		plan := run(t, "go", "install", "-n", program+"@latest")
		for _, dir := range []string{sources, "@v0.99.0/client"} {
			require.True(t, strings.Contains(plan, module+dir), "%s is not built from %s", program, dir)
		}
	}
}
