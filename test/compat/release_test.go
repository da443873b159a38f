//go:build compat

package compat

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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
		leaveUnfinished(t, bin, dir, system.Ports{Client: broker.Client, API: broker.API}, "1")
	})
	inParallel(t, "rolling upgrade", func(t *testing.T) { upgradeOneNodeAtATime(t, old) })
	inParallel(t, "upgrade with a member down", func(t *testing.T) { upgradeWithAMemberDown(t, old) })
	inParallel(t, "way back of a broker", func(t *testing.T) { holdAndGoBack(t, old, startNodes(t, old, 1)) })
	inParallel(t, "way back of a cluster", func(t *testing.T) { holdAndGoBack(t, old, startNodes(t, old, 3)) })
	inParallel(t, "on a cluster", func(t *testing.T) {
		if !soak.Enabled() {
			t.Skip("needs TEST_SOAK: on a busy machine, elections between real processes change the output")
		}
		nodes := startNodes(t, system.Binary(t), 3)
		s := newSession(nodes[0].dir)
		s.env = adminEnv(nodes[2].Client)
		lines := slices.Concat(online, cleanup)
		require.NoError(t, s.commands(old, lines))
		want := promisedOf(t, lines...)
		require.Empty(t, Missing(want, s.facts), "new facts:\n%s", strings.Join(Missing(s.facts, want), "\n"))

		nodes = startNodes(t, system.Binary(t), 3)
		runReleasedClient(t, bin, nodes[0].dir, nodes[2].Client)
	})
}

// nodeProcess is a broker with authentication. Commands run in dir, which has its data directory.
type nodeProcess struct {
	*system.Node
	dir string
}

// newNodes prepares a cluster or a standalone broker, which must stop cleanly when the test ends.
func newNodes(t *testing.T, binary string, size int, flags ...string) (cluster system.Cluster, nodes []*nodeProcess) {
	stopAtTheEnd := func(program string, args ...string) *system.Server {
		s := system.StartServer(t, exec.Command(program, args...))
		t.Cleanup(func() {
			if !s.Exited() {
				s.Stop(t)
			}
		})
		return s
	}
	cluster = system.NewCluster(t, system.ClusterOptions{Nodes: size, Program: binary, API: true, Run: stopAtTheEnd, Flags: system.WithDefaults(flags, "--auth", "on")})
	for _, n := range cluster {
		nodes = append(nodes, &nodeProcess{n, n.Dir})
		n.Dir = filepath.Join(n.Dir, "data")
	}
	return cluster, nodes
}

// startNodes runs a cluster or a standalone broker. The directory of the first node has the password of admin.
func startNodes(t *testing.T, binary string, size int) []*nodeProcess {
	var flags []string
	if size > 1 {
		flags = []string{"--cluster.secret_file", system.SecretFile(t, "sixteen bytes or more")}
	}
	cluster, nodes := newNodes(t, binary, size, flags...)
	require.NoError(t, addAdmin(binary, nodes[0].dir))
	cluster.Start(t)
	return nodes
}

// restore has a program restore an archive or a store of the node's directory, and starts a standalone broker on that.
func (n *nodeProcess) restore(t *testing.T, binary, source string, flags ...string) *system.Node {
	cluster, _ := newNodes(t, binary, 1, flags...)
	restored := cluster[0]
	n.command(t, binary, "restore "+source+" "+restored.Dir, true)
	restored.Start(t)
	return restored
}

// start starts the node with a program, and waits until it is in sync.
func (n *nodeProcess) start(t *testing.T, binary string, flags ...string) {
	n.Program = binary
	n.Start(t, flags...)
	n.AwaitOK(t, "/syncz")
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
