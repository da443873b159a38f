//go:build compat

package compat

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestCommandsAndFlagsOfTheReleaseAreKept(t *testing.T) {
	t.Parallel()
	today, err := Commands(system.Binary(t), t.TempDir())
	require.NoError(t, err)
	requireKept(t, "commands.txt", today)
}

func TestOutputOfTheReleaseIsKept(t *testing.T) {
	t.Parallel()
	today, err := Session(system.Binary(t), system.Binary(t), t.TempDir())
	require.NoError(t, err)
	requireKept(t, "session.txt", today)
}

// edited returns a program that runs today's binary and passes the output of one command through sed.
func edited(t *testing.T, command, script string) string {
	path := filepath.Join(t.TempDir(), "millrace")
	text := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *'%s'*) '%[2]s' \"$@\" | sed '%s' ;; *) exec '%[2]s' \"$@\" ;; esac\n", command, system.Binary(t), script)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o700))
	return path
}

func TestCommandGatesFailOnChangedOutput(t *testing.T) {
	renamedFlag := edited(t, "produce", `s/"--ttl"/"--expire"/`)
	changedFields := edited(t, "check lag billing --crit", `s/"worst"/"most"/; s/"lag":6/"lag":"6"/`)
	t.Parallel() // not earlier: a process that is started while the scripts are open for writing would make them busy

	today, err := Commands(renamedFlag, t.TempDir())
	require.NoError(t, err)
	require.Contains(t, Missing(promised(t, "commands.txt"), today), `command produce: flag --ttl takes a value: true, default "0"`)

	s := newSession(t.TempDir())
	broker, err := startServer(system.Binary(t), s.dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, broker.stop()) }()
	require.NoError(t, s.connect(broker))
	const line = "check lag billing --crit 6"
	require.NoError(t, s.commands(changedFields, online[:slices.Index(online, line+" -o json")+1]))
	// The pipe also turns every exit code of the command into 0.
	require.Equal(t, []string{line + ": .lag float64", line + ": .worst string", line + ": exit 2"}, Missing(promisedOf(t, line), s.facts))
}

// promisedOf returns the facts of session.txt about some of the session's lines.
func promisedOf(t *testing.T, lines ...string) Listing {
	facts := promised(t, "session.txt")
	maps.DeleteFunc(facts, func(fact string, _ bool) bool {
		return !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(fact, strings.TrimSuffix(line, " -o json")+": ") })
	})
	require.NotEmpty(t, facts)
	return facts
}

// buildRelease builds the newest release's binary, and the programs in testdata with its packages. It returns their directory.
func buildRelease(t *testing.T) string {
	tree := t.TempDir()
	args := append([]string{newest.Version, tree, "releaseclient", "featureclient"}, unfinishedClients...)
	out, err := exec.CommandContext(t.Context(), filepath.Join("testdata", "build-release.sh"), args...).CombinedOutput()
	require.NoError(t, err, "%s\nThis gate needs git, tar and the commit %s; in a shallow clone run git fetch --unshallow.", out, newest.Commit)
	return filepath.Join(tree, "bin")
}

// inParallel runs a subtest beside the others, which all mostly wait.
func inParallel(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		test(t)
	})
}

// Guarantee: every release's data opens whole, and the last release's programs work.
func TestProgramsOfTheReleaseWorkAgainstTodaysBroker(t *testing.T) {
	t.Parallel()
	bin := buildRelease(t)
	old := filepath.Join(bin, "millrace")
	inParallel(t, "output of the CLI is kept", func(t *testing.T) {
		got, err := Session(system.Binary(t), old, t.TempDir())
		require.NoError(t, err)
		requireKept(t, "session.txt", got)
	})
	inParallel(t, "Go client", func(t *testing.T) {
		dir := t.TempDir()
		broker, err := startServer(system.Binary(t), dir, apiFlags...)
		require.NoError(t, err)
		defer func() { require.NoError(t, broker.stop()) }()
		runReleasedClient(t, bin, dir, broker.Client)
		runFeatureClient(t, bin, dir, broker.Client)
		leaveUnfinished(t, bin, dir, broker, "1")
	})
	inParallel(t, "rolling upgrade", func(t *testing.T) { upgradeOneNodeAtATime(t, old) })
	inParallel(t, "upgrade with a member down", func(t *testing.T) { upgradeWithAMemberDown(t, old) })
	inParallel(t, "way back of a broker", func(t *testing.T) { holdAndGoBack(t, old, startStandalone(t, old)) })
	inParallel(t, "way back of a cluster", func(t *testing.T) { holdAndGoBack(t, old, startCluster(t, old, t.TempDir())) })
	inParallel(t, "on a cluster", func(t *testing.T) {
		if !soak.Enabled() {
			t.Skip("needs TEST_SOAK: on a busy machine, elections between real processes change the output")
		}
		dir := t.TempDir()
		s := newSession(dir)
		s.env = adminEnv(startCluster(t, system.Binary(t), dir)[2].Client)
		lines := slices.Concat(online, cleanup)
		require.NoError(t, s.commands(old, lines))
		want := promisedOf(t, lines...)
		require.Empty(t, Missing(want, s.facts), "new facts:\n%s", strings.Join(Missing(s.facts, want), "\n"))

		dir = t.TempDir()
		runReleasedClient(t, bin, dir, startCluster(t, system.Binary(t), dir)[2].Client)
	})
}

// nodeProcess is a node of a cluster of processes.
type nodeProcess struct {
	*server
	dir   string
	flags []string
}

// hosts counts the calls of ownLoopback.
var hosts atomic.Uint32

// ownLoopback returns any port of a new loopback address, so that no other test takes the ports of a node while it
// restarts.
func ownLoopback() string { return fmt.Sprintf("127.1.0.%d:0", 1+hosts.Add(1)%254) }

// startCluster runs three nodes until the test ends, the first one in dir.
func startCluster(t *testing.T, binary, dir string) (nodes []*nodeProcess) {
	flags, err := foundCluster(binary, dir)
	require.NoError(t, err)
	for i := range 3 {
		n, anyPort := &nodeProcess{dir: dir, flags: flags}, ownLoopback()
		n.start(t, binary, anyPort, anyPort)
		if i == 0 {
			flags = append(flags, "--join", n.Peer)
		}
		nodes, dir = append(nodes, n), t.TempDir()
	}
	return nodes
}

func (n *nodeProcess) start(t *testing.T, binary, clientAddr, peerAddr string) {
	s, err := launch(binary, n.dir, slices.Concat(n.flags, apiFlags, []string{"--listen", clientAddr, "--peer", cmp.Or(peerAddr, "off")})...)
	require.NoError(t, err)
	n.server = s
	t.Cleanup(func() {
		require.NoError(t, s.stop())
		if t.Failed() {
			t.Logf("log of %s at %s:\n%s", binary, s.Client, &s.log)
		}
	})
}

// runReleasedClient runs testdata/releaseclient against a broker without topics.
func runReleasedClient(t *testing.T, bin, dir, addr string) {
	got, err := run(filepath.Join(bin, "releaseclient"), dir, nil, "", addr, adminPassword)
	require.NoError(t, err)
	require.Zero(t, got.exit, got.stderr)
	require.Equal(t, `acknowledged 4000
read 4000 intact, in the order of each key
group read 4000, lag 0 in 4 partitions
queue: plain#1 retry#1 retry#2 poison#1 delayed#1
account {Accepted:4 Ready:0 Leased:0 Retrying:0 Acked:3 Dead:1 Expired:0}
dead letter poison
redriven poison#1
unknown topic true, wrong password true
`, got.stdout)
}

// runFeatureClient runs testdata/featureclient against a broker that lacks its topics.
func runFeatureClient(t *testing.T, bin, dir, addr string) {
	got, err := run(filepath.Join(bin, "featureclient"), dir, nil, "", addr, adminPassword, "1")
	require.NoError(t, err)
	require.Zero(t, got.exit, got.stderr)
	require.Equal(t, `duplicate false true
received atomic-1
group read paid-1
schedule paused true
decompressed 5002
received letter-1
received letter-1
`, got.stdout)
}
