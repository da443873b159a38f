package deploy

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/docstest"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// scenarioTimeout ends a scenario that hangs, so that its log is shown.
const scenarioTimeout = 8 * time.Minute

// TestManual runs each script in testdata/manual on machines of its own. The scripts follow the operators' pages as the
// users that the pages name, and check the results. testdata/machines.bash has their functions.
func TestManual(t *testing.T) {
	t.Parallel()
	for _, tool := range []string{"kcat", "openssl", "promtool", "script"} {
		system.Tool(t, tool)
	}
	scenarios, err := filepath.Glob("testdata/manual/*.bash")
	require.NoError(t, err)
	require.NotEmpty(t, scenarios)
	for _, file := range scenarios {
		name := strings.TrimSuffix(filepath.Base(file), ".bash")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMachines(t)
			if name == "outbox" {
				m.addDatabase()
			}
			m.follow(read(t, file))
		})
	}
}

// machines is the directory $MACHINES of testdata/machines.bash.
type machines struct {
	t    *testing.T
	root string
}

// newMachines prepares the operator's own machine, and mq1 to mq4 without the package.
func newMachines(t *testing.T) *machines {
	root, err := os.MkdirTemp("/run", "machines") // private to these tests; other users cannot enter t.TempDir
	require.NoError(t, err)
	require.NoError(t, os.Chmod(root, 0o755))
	m := &machines{t: t, root: root}
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(root)) })

	m.write("bin/millrace", read(t, system.Binary(t)))
	m.write("bin/millrace-gateway", read(t, system.Gateway(t)))
	m.write("machines.bash", read(t, "testdata/machines.bash"))
	require.NoError(t, os.CopyFS(filepath.Join(root, "units"), os.DirFS("../../deploy/systemd")))
	blocks, err := docstest.OperatorBlocks(system.Repository("../.."))
	require.NoError(t, err)
	for _, block := range blocks {
		m.write("blocks/"+block.Name, block.Script)
	}

	network := newNetwork(t)
	all := []*container{{name: "operator"}, {name: "mq1"}, {name: "mq2"}, {name: "mq3"}, {name: "mq4"}}
	for _, c := range all {
		network.attach(c)
	}
	network.entries["gw1"] = network.entries["operator"]
	network.entries["mq.example.com"] = network.entries["mq1"]
	network.publish()
	for _, c := range all {
		m.add(c, read(t, network.hosts))
	}

	m.write("operator/home/millrace.deb", "")
	m.write("operator/home/alerts.yml", read(t, "../../deploy/alerts.yml"))
	m.write("operator/home/prometheus.yml", fencedBlock(t, "production.md", "yaml"))
	return m
}

// add creates the files of a machine. As in Debian, only root can enter root's home directory.
func (m *machines) add(c *container, hosts string) {
	m.write(c.name+"/etc/hosts", hosts)
	m.write(c.name+"/etc/passwd", "root:x:0:0::/:\nmillrace:x:990:990::/:\nnobody:x:65534:65534::/:\n")
	m.write(c.name+"/etc/group", "root:x:0:\nmillrace:x:990:\nnobody:x:65534:\n")
	for dir, mode := range map[string]os.FileMode{"home": 0o700, "lib": 0o755, "mnt": 0o755, "units": 0o755} {
		require.NoError(m.t, os.Mkdir(filepath.Join(m.root, c.name, dir), mode))
	}
	require.NoError(m.t, os.Symlink("/run/netns/"+c.netns, filepath.Join(m.root, c.name, "netns")))
}

// addDatabase starts PostgreSQL, and writes the variables that reach it to the operator's file postgres.env.
func (m *machines) addDatabase() {
	database := postgres.Start(m.t, "listen_addresses=", "fsync=off")
	database.AwaitReady(m.t)
	m.write("operator/home/postgres.env", "export PGHOST="+database.Dir+" PGUSER=postgres PATH="+database.Programs+":$PATH\n")
}

func (m *machines) write(name, text string) {
	name = filepath.Join(m.root, name)
	require.NoError(m.t, os.MkdirAll(filepath.Dir(name), 0o755))
	require.NoError(m.t, os.WriteFile(name, []byte(text), 0o755))
}

// follow runs a script on the operator's machine, and fails the test if any of its commands fails.
func (m *machines) follow(script string) {
	m.write("scenario", script+"\nrequire_private_secrets\n")
	log, err := os.Create(filepath.Join(m.root, "log")) // the servers would keep a pipe open
	require.NoError(m.t, err)
	defer log.Close()

	ctx, cancel := context.WithTimeout(m.t.Context(), scenarioTimeout)
	defer cancel()
	// The servers end with their process namespace.
	cmd := exec.CommandContext(ctx, "unshare", "--pid", "--fork", "--kill-child", "--mount-proc",
		"bash", "-c", `source $MACHINES/machines.bash; ssh operator source $MACHINES/scenario; exit`)
	cmd.Env = []string{"MACHINES=" + m.root, "PATH=" + m.root + "/bin:" + os.Getenv("PATH")}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Run(); err != nil {
		m.showJournals()
		m.t.Errorf("the scenario failed: %v", err)
	}
	m.t.Log(read(m.t, log.Name()))
}

// showJournals logs the last lines of each service.
func (m *machines) showJournals() {
	journals, err := filepath.Glob(m.root + "/*/units/*.log")
	require.NoError(m.t, err)
	for _, name := range journals {
		text := read(m.t, name)
		m.t.Logf("%s:\n%s", name, text[max(0, len(text)-2<<10):])
	}
}

// fencedBlock returns the first block of a language on one of the operators' pages.
func fencedBlock(t *testing.T, page, language string) string {
	match := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindStringSubmatch(read(t, "../../docs/operations/"+page))
	require.NotNil(t, match, "%s has no %s block", page, language)
	return match[1]
}
