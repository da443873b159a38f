// Package runbooks runs the runbooks of docs/operations/cluster.md against real brokers under load.
package runbooks

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// scenario is what surrounds a runbook. Every scenario starts with mq1, mq2 and mq3 in a cluster.
type scenario struct {
	dead    []int // machines that are killed first
	members []int // at the end
	kept    int   // how many of the first three nodes are still members then

	credentials func(*site) // sets up those that the runbook changes; nil = none

	backUp bool // into $STORE, before machines are killed

	before, after string // scripts that cause its situation and check its result
}

var scenarios = map[string]scenario{
	"Add a node":           {members: []int{1, 2, 3, 4}, kept: 3},
	"Replace a disk":       {dead: []int{3}, members: []int{1, 2, 3}, kept: 2},
	"Replace a dead node":  {dead: []int{3}, members: []int{1, 2, 4}, kept: 2},
	"Upgrade":              {members: []int{1, 2, 3}, kept: 3},
	"Change the secret":    {members: []int{1, 2, 3}, kept: 3, credentials: withSecret},
	"Change the authority": {members: []int{1, 2, 3}, kept: 3, credentials: withAuthority},
	"Lose a majority":      {dead: []int{2, 3}, members: []int{1, 2, 3}, kept: 1, after: "millrace restore survivor.tar restored"},

	"Turn on TLS between nodes": {members: []int{1, 2, 3}, kept: 3, credentials: withSecret,
		after: `for node in mq1 mq2 mq3; do
				curl_output=$(ssh $node curl -ksv https://localhost:7656 2>&1 || true)
				grep "millrace peer CA" <<< "$curl_output"
				millrace produce forwarded --addr $node:7654 --no-routing hello
			done`},
	"Restore a deleted topic": {members: []int{1, 2, 3}, kept: 3,
		before: `millrace topics create invoices --partitions 3
			millrace produce invoices --key k saved
			millrace subs create invoices billing
			millrace cluster backup cluster.tar
			millrace topics rm invoices --yes
			millrace produce invoices --key k recent`,
		after: `test "$(millrace consume invoices --queue billing -n 2 --auto-ack --format "%v\n" | xargs)" = "saved recent"`},
	"Undo a purge": {members: []int{1, 2, 3}, kept: 3,
		before: `millrace topics create invoices --partitions 3
			millrace subs create invoices billing
			millrace produce invoices --key k saved
			store_point
			BEFORE=$(date -u +%FT%T.%NZ)
			millrace subs purge invoices billing --yes
			store_point`,
		after: `test "$(millrace consume invoices.before --queue billing -n 1 --format %v)" = saved`},
	"Start on a second site": {backUp: true, dead: []int{1, 2, 3}, members: []int{1, 2, 3},
		before: `mkdir -p prod/client; echo second-site > prod/client/admin-password`},
}

// TestRunbooks founds its clusters with the program in TEST_UPGRADE_FROM, if that is set, and then runs only Upgrade.
func TestRunbooks(t *testing.T) {
	system.Tool(t, "curl")
	page, err := os.ReadFile("../../docs/operations/cluster.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Runbooks\n")
	runbooks := strings.Split(section, "\n### ")[1:]
	require.Len(t, runbooks, len(scenarios))

	program, older := system.Binary(t), os.Getenv("TEST_UPGRADE_FROM")
	var running sync.WaitGroup // t.Parallel would run one at a time with -cpu 1, and the runbooks mostly wait
	for i, runbook := range runbooks {
		if title, script := parse(runbook); older == "" || title == "Upgrade" {
			running.Go(func() {
				t.Run(title, func(t *testing.T) {
					require.Contains(t, scenarios, title)
					follow(newSite(t, i, program, cmp.Or(older, program)), script, scenarios[title])
				})
			})
		}
	}
	running.Wait()
}

// parse returns the title of a runbook, and the commands of all its blocks.
func parse(runbook string) (title, script string) {
	title, _, _ = strings.Cut(runbook, "\n")
	for _, block := range regexp.MustCompile("(?s)```bash\n(.*?)```").FindAllStringSubmatch(runbook, -1) {
		script += block[1]
	}
	return title, script
}

func follow(s *site, script string, want scenario) {
	t := s.t
	if want.credentials != nil {
		want.credentials(s)
	}
	if want.backUp { // the runbook sets the password of the backup's admin
		s.run("echo first-site | ssh mq1 millrace user add admin --role admin --new-password - --data-dir /var/lib/millrace")
	}
	s.run(`for node in mq1 mq2 mq3; do ssh $node systemctl start millrace; done
		for node in mq1 mq2 mq3; do until ssh $node curl -fsS http://localhost:7655/syncz; do sleep; done; done
		millrace topics create orders --partitions 6 > /dev/null`)
	c, err := client.Open(t.Context(), s.addrs(), s.options...)
	require.NoError(t, err)
	defer c.Close()
	founders := s.awaitInSync(c, 3).Nodes
	l := startLoad(t, c)
	l.awaitProgress()

	majority := len(want.dead) > 1
	if majority { // only what the survivor holds is promised
		l.stop()
		s.awaitInSync(c, 3)
	}
	if want.backUp {
		s.run("store_point")
	}
	for _, machine := range want.dead {
		s.kill(machine)
	}
	s.run(want.before + "\n" + script + want.after)
	if want.credentials != nil { // a node that knows only the new ones must connect to those that reloaded
		s.run(`until ssh mq3 curl -fsS http://localhost:7655/restartz; do sleep; done
			ssh mq3 systemctl restart millrace
			until ssh mq3 curl -fsS http://localhost:7655/syncz; do sleep; done`)
	}
	if want.kept == 0 { // a new cluster needs a new client
		c, err = client.Open(t.Context(), s.addrs(), s.options...)
		require.NoError(t, err)
		defer c.Close()
		l.c = c
	}
	if majority {
		l.start()
	}
	l.awaitProgress()
	l.stop()

	var members, expected []string
	kept := 0
	for _, n := range s.awaitInSync(c, len(want.members)).Nodes {
		members = append(members, n.Client)
		if slices.ContainsFunc(founders, func(f adminwire.Node) bool { return f.ID == n.ID }) {
			kept++
		}
	}
	for _, machine := range want.members {
		expected = append(expected, s.translate(fmt.Sprintf("mq%d:7654", machine)))
	}
	require.ElementsMatch(t, expected, members)
	require.Equal(t, want.kept, kept)
	l.check()
}

// site is four machines, each with a loopback address that no other test process uses.
type site struct {
	t            *testing.T
	dir, program string
	*strings.Replacer

	environment []string // of the scripts
	options     []client.Option
}

func newSite(t *testing.T, number int, program, installed string) *site {
	pid := os.Getpid()
	names := []string{":765", ":1765", "/var/lib/millrace", "data", "/etc/millrace", "etc"} // a broker on this machine may have the default ports
	for machine := 1; machine <= 4; machine++ {
		names = append(names, fmt.Sprint("mq", machine), fmt.Sprintf("127.%d.%d.%d", 1+pid>>8%254, pid%256, 10*number+machine))
	}
	s := &site{t: t, dir: t.TempDir(), program: program, Replacer: strings.NewReplacer(names...)}
	for machine := 1; machine <= 4; machine++ {
		join := "mq1:7656,mq2:7656,mq3:7656"
		if machine == 4 {
			join += ",mq4:7656"
		}
		environment := fmt.Sprintf("MILLRACE_STORAGE_DATA_DIR=/var/lib/millrace MILLRACE_CLUSTER_BOOTSTRAP=on MILLRACE_CLUSTER_JOIN=%s "+
			"MILLRACE_LISTEN_CLIENT=mq%[2]d:7654 MILLRACE_LISTEN_HTTP=mq%[2]d:7655 MILLRACE_LISTEN_PEER=mq%[2]d:7656", join, machine)
		require.NoError(t, os.Mkdir(s.path(machine, ""), 0o700))
		require.NoError(t, os.WriteFile(s.path(machine, "environment"), []byte(s.translate(environment)), 0o600))
		require.NoError(t, os.Symlink(installed, s.path(machine, "millrace")))
		t.Cleanup(func() {
			s.kill(machine)
			log, _ := os.ReadFile(s.path(machine, "log"))
			if t.Failed() {
				t.Logf("log of mq%d:\n%s", machine, log[max(0, len(log)-8<<10):])
			}
		})
	}
	return s
}

// translate replaces the host names, ports and paths of the runbooks.
func (s *site) translate(text string) string { return s.Replace(text) }

func (s *site) addrs() string { return s.translate("mq1:7654,mq2:7654,mq3:7654") }

func (s *site) path(machine int, name string) string {
	return filepath.Join(s.dir, s.translate(fmt.Sprint("mq", machine)), name)
}

// run runs a script, which fails the test if any of its commands fails.
func (s *site) run(script string) {
	cmd := exec.Command("bash", "-euc", "source machines.bash; cd $MACHINES\n"+s.translate(script))
	cmd.Env = append([]string{"MACHINES=" + s.dir, "PROGRAM=" + s.program, "MILLRACE_ADDR=" + s.addrs()}, s.environment...)
	output, err := os.CreateTemp(s.dir, "output") // the brokers would keep a pipe open
	require.NoError(s.t, err)
	defer output.Close()
	cmd.Stdout, cmd.Stderr = output, output
	defer func() {
		text, _ := os.ReadFile(output.Name())
		if s.t.Failed() || testing.Verbose() {
			s.t.Logf("%s\n%s", script, text[max(0, len(text)-4<<10):])
		}
	}()
	require.Zero(s.t, system.Start(s.t, cmd).Wait(s.t))
}

// kill sends SIGKILL to a machine's broker, if it runs, and waits for its end.
func (s *site) kill(machine int) {
	text, _ := os.ReadFile(s.path(machine, "pid"))
	if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may be exiting
		await(s.t, "the end of a broker", func() bool { _, err := os.Stat(s.path(machine, "pid")); return err != nil })
	}
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	require.Eventually(t, done, system.Patience, 10*system.Poll, "waiting for %s", what)
}

// awaitInSync waits until the cluster has that many nodes, and each partition three replicas that are in sync.
func (s *site) awaitInSync(c *client.Client, nodes int) (status *adminwire.Status) {
	await(s.t, "all replicas", func() bool {
		var err error
		status, err = adminwire.AskStatus(s.t.Context(), raw.Of(c), "orders")
		return err == nil && len(status.Nodes) == nodes && status.WithoutLeader+status.UnderReplicated == 0 &&
			!slices.ContainsFunc(status.Nodes, func(n adminwire.Node) bool { return !n.Up || n.Client == "" }) &&
			!slices.ContainsFunc(status.Partitions, func(p adminwire.Partition) bool { return len(p.Replicas) != 3 })
	})
	return status
}

// load is a producer of numbered messages and a worker, with default options. Any error of theirs fails the test.
type load struct {
	t    *testing.T
	c    *client.Client
	stop func()

	mu     sync.Mutex
	sent   int
	worked map[string]bool
}

func startLoad(t *testing.T, c *client.Client) *load {
	l := &load{t: t, c: c, worked: map[string]bool{}}
	l.start()
	t.Cleanup(func() { l.stop() })
	return l
}

func (l *load) start() {
	p, err := l.c.NewProducer()
	require.NoError(l.t, err)
	q, err := l.c.Queue("orders", "workers")
	require.NoError(l.t, err)
	sending, stopSending := context.WithCancel(l.t.Context())
	working, stopWorking := context.WithCancel(l.t.Context())
	var producer, worker sync.WaitGroup
	producer.Go(func() {
		rate := time.Tick(20 * time.Millisecond) // leaves the processors to other tests
		for sent, _ := l.counts(); sending.Err() == nil; <-rate {
			number := []byte(strconv.Itoa(sent))
			if _, err := p.Send(l.t.Context(), client.Message{Topic: "orders", Key: number, Value: number}); err != nil {
				l.t.Errorf("send %s: %v", number, err)
				return
			}
			sent++
			l.mu.Lock()
			l.sent = sent
			l.mu.Unlock()
		}
	})
	worker.Go(func() {
		err := q.Work(working, 2, func(_ context.Context, d *client.Delivery) error {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.worked[string(d.Value)] = true
			return nil
		})
		if err != nil {
			l.t.Errorf("work: %v", err)
		}
	})
	l.stop = sync.OnceFunc(func() {
		defer worker.Wait()
		defer stopWorking()
		stopSending()
		producer.Wait()
		await(l.t, "the worker", func() bool { sent, worked := l.counts(); return worked >= sent || l.t.Failed() })
		if err := p.Close(context.Background()); err != nil {
			l.t.Errorf("close: %v", err)
		}
	})
}

func (l *load) counts() (sent, worked int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent, len(l.worked)
}

func (l *load) awaitProgress() {
	before, _ := l.counts()
	await(l.t, "the producer", func() bool { sent, _ := l.counts(); return sent >= before+20 || l.t.Failed() })
}

// check requires that the topic holds each acknowledged message once.
func (l *load) check() {
	var stored, want []int
	for rec, err := range l.c.Read(l.t.Context(), "orders", client.Until(protocol.End)) {
		require.NoError(l.t, err)
		number, err := strconv.Atoi(string(rec.Value))
		require.NoError(l.t, err)
		stored = append(stored, number)
	}
	for sent, _ := l.counts(); len(want) < sent; {
		want = append(want, len(want))
	}
	slices.Sort(stored)
	require.Equal(l.t, want, stored)
}
