//go:build clients

package oracle

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// This file injects the faults of make kafka-transaction-proof. Each fault begins while a transaction is open, and lasts
// until another process has taken over.

const (
	proofGroup = "proof"
	ongoing    = "Ongoing"

	// The freezes last as long as these. With shorter ones, a JVM on a busy machine cannot finish its login.
	transactionTimeout = 15 * time.Second
	sessionTimeout     = 12 * time.Second
	requestTimeout     = 8 * time.Second
	rebalanceTimeout   = 30 * time.Second

	// franz-go's request for metadata can wait behind several others, each of which dials a frozen server.
	dialTimeout = 2 * time.Second
)

var spared = flag.String("spare", "", "shorten a proof: a list of roles to leave alone, such as program,coordinator")

func isSpared(name string) bool { return slices.Contains(strings.Split(*spared, ","), name) }

// proof is one run: a cluster, the programs that write transactions to it, and the counts that they must produce.
type proof struct {
	t        *testing.T
	cluster  *cluster
	servers  servers
	counts   *counts
	programs []*program
	repair   func() // optional: what an operator does after a failure, besides restarting a program that has exited

	down  *system.Server // killed or frozen
	admin *kadm.Client   // nil until ask needs it
	logs  int
}

// program is a process with transactional producers.
type program struct {
	*system.Process
	name          string
	command       func() *exec.Cmd
	prefixes      func() []string // of the transactional IDs that it has now
	printsCommits bool            // a line for each
	stdout        system.Output   // of all its processes
	stopped       bool
}

// openTransaction has written to a partition of the output.
type openTransaction struct {
	kadm.DescribedTransaction
	partition int32
}

func newProof(t *testing.T) *proof {
	p := &proof{t: t}
	if *onKafka {
		p.cluster, p.servers = startKafkaCluster(t), kafkaServers{p}
	} else {
		p.cluster, p.servers = startCluster(t), millraceServers{p}
	}
	for _, s := range slices.Concat(p.cluster.nodes, p.cluster.gateways) {
		p.keepLog("server", s.Process)
	}
	for _, topic := range []string{inputTopic, outputTopic} {
		createTopic(t, p.cluster.login(t, "admin", adminPassword), topic, proofPartitions)
	}
	p.servers.awaitReplicas()
	return p
}

// keepLog saves what a process has logged, for go test -artifacts.
func (p *proof) keepLog(name string, process *system.Process) {
	p.logs++
	file := filepath.Join(p.t.ArtifactDir(), fmt.Sprintf("%02d-%s.log", p.logs, name))
	p.t.Cleanup(func() { require.NoError(p.t, os.WriteFile(file, []byte(process.Stderr.String()), 0o600)) })
}

func (p *proof) logf(format string, args ...any) {
	p.t.Helper()
	p.t.Log(time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// seeds returns the addresses for Kafka clients, without that of a server which is down.
func (p *proof) seeds() (addrs []string) {
	for _, s := range p.cluster.gateways {
		if s != p.down {
			addrs = append(addrs, s.Kafka)
		}
	}
	return addrs
}

func (p *proof) connect(options ...kgo.Opt) *kgo.Client {
	return p.cluster.login(p.t, "admin", adminPassword).client(p.t, append(impatient(p.seeds()), options...)...)
}

// impatient returns the options of a franz-go client that soon gives up on a frozen server.
func impatient(seeds []string) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers(seeds...), kgo.DialTimeout(dialTimeout),
		kgo.RequestTimeoutOverhead(requestTimeout), kgo.ProduceRequestTimeout(requestTimeout)}
}

func logTo(w io.Writer, level kgo.LogLevel) kgo.Opt {
	return kgo.WithLogger(kgo.BasicLogger(w, level, func() string { return time.Now().Format(time.TimeOnly) + " " }))
}

// ask repeats a request until it succeeds. It replaces the client after a failure, as mixedGroup.ask does.
func (p *proof) ask(request func(context.Context, *kadm.Client) error) {
	system.Await(p.t, "an answer to the admin client", func() bool {
		if p.admin == nil {
			p.admin = kadm.NewClient(p.connect())
		}
		ctx, cancel := context.WithTimeout(p.t.Context(), requestTimeout)
		defer cancel()
		if err := request(ctx, p.admin); err != nil {
			p.logf("the admin client: %v", err)
			p.closeAdmin()
		}
		return p.admin != nil
	})
}

func (p *proof) closeAdmin() {
	if p.admin != nil {
		p.admin.Close()
		p.admin = nil
	}
}

func (p *proof) add(w *program) {
	p.programs = append(p.programs, w)
	p.start(w)
}

func (p *proof) start(w *program) {
	cmd := w.command()
	cmd.Stdout = &w.stdout
	w.Process, w.stopped = system.Start(p.t, cmd), false
	logOnFailure(p.t, w.name, w.Stderr.String)
	p.keepLog(w.name, w.Process)
}

// await waits like system.Await, and meanwhile restarts the programs that have given up.
func (p *proof) await(what string, done func() bool) {
	p.t.Helper()
	system.Await(p.t, what, func() bool {
		require.NoError(p.t, p.counts.failure())
		for _, w := range p.programs {
			if !w.stopped && w.Exited() {
				log := strings.TrimSpace(w.Stderr.String())
				p.logf("%s has exited: %s", w.name, log[strings.LastIndexByte(log, '\n')+1:])
				p.start(w)
			}
		}
		if p.repair != nil {
			p.repair()
		}
		if done() {
			return true
		}
		time.Sleep(roundInterval) // most conditions ask the cluster
		return false
	})
}

// advances waits until input that does not exist yet is committed to the output, and each running program has committed.
func (p *proof) advances(after string) {
	p.t.Helper()
	round, printed := p.counts.rounds.Load()+1, map[*program]int{}
	for _, w := range p.programs {
		printed[w] = len(w.stdout.String())
	}
	silent := func(w *program) bool { return w.printsCommits && !w.stopped && len(w.stdout.String()) == printed[w] }
	p.await("output after "+after, func() bool { return p.counts.reached(round) && !slices.ContainsFunc(p.programs, silent) })
	p.logf("round %d after %s", round, after)
}

func (p *proof) describe(ids ...string) (described kadm.DescribedTransactions) {
	p.ask(func(ctx context.Context, admin *kadm.Client) (err error) {
		described, err = admin.DescribeTransactions(ctx, ids...)
		for _, d := range described {
			if d.Err != nil {
				return d.Err
			}
		}
		return err
	})
	return described
}

// open returns the open transactions whose IDs have one of the prefixes.
func (p *proof) open(prefixes ...string) (open []openTransaction) {
	var ids []string
	p.ask(func(ctx context.Context, admin *kadm.Client) error {
		listed, err := admin.ListTransactions(ctx, nil, []string{ongoing})
		ids = listed.TransactionalIDs()
		return err
	})
	ids = slices.DeleteFunc(ids, func(id string) bool {
		return !slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(id, prefix) })
	})
	if len(ids) == 0 {
		return nil
	}
	for _, d := range p.describe(ids...).Sorted() {
		for partition := range d.Topics[outputTopic] {
			if d.State == ongoing {
				open = append(open, openTransaction{d, partition})
				break
			}
		}
	}
	return open
}

// producers returns what the partitions of the output know.
func (p *proof) producers() (producers kadm.DescribedProducersTopics) {
	p.ask(func(ctx context.Context, admin *kadm.Client) (err error) {
		producers, err = admin.DescribeProducers(ctx, kadm.TopicsSet{outputTopic: nil})
		return err
	})
	return producers
}

// explainFailure logs the transactions that hold the reader.
func (p *proof) explainFailure() {
	if p.t.Failed() {
		p.producers().EachProducer(func(d kadm.DescribedProducer) {
			if d.CurrentTxnStartOffset >= 0 {
				p.logf("open: %+v", d)
			}
		})
	}
}

// stop freezes a program inside a transaction.
func (p *proof) stop(w *program) openTransaction {
	var open []openTransaction
	p.await("an open transaction of "+w.name, func() bool {
		prefixes := w.prefixes()
		if w.Cmd.Process.Signal(syscall.SIGSTOP) != nil {
			return false // it has just exited
		}
		w.stopped = true
		if open = p.open(prefixes...); len(open) == 0 {
			p.resume(w)
		}
		return w.stopped
	})
	return open[0]
}

func (p *proof) resume(w *program) {
	_ = w.Cmd.Process.Signal(syscall.SIGCONT) // await restarts it if it has exited
	w.stopped = false
}

// killProgram leaves an open transaction to the program's next process.
func (p *proof) killProgram(w *program) {
	if isSpared("program") {
		return
	}
	p.stop(w)
	w.Kill()
	p.start(w)
	p.advances("a kill of " + w.name)
}

// freezeProgram wakes a program after its transaction has timed out, and the others have taken over its input.
func (p *proof) freezeProgram(w *program) {
	if isSpared("program") {
		return
	}
	p.await("the timeout of a transaction of "+w.name, func() bool {
		if !p.timesOut(p.stop(w)) {
			p.resume(w)
		}
		return w.stopped
	})
	p.advances("a freeze of " + w.name)
	p.resume(w)
	p.advances("its end")
}

// timesOut waits for the end of a frozen program's transaction. A request that was on its way can end it early.
func (p *proof) timesOut(open openTransaction) bool {
	var now kadm.DescribedTransaction
	p.await("the end of a transaction of "+open.TxnID, func() bool {
		now = p.describe(open.TxnID)[open.TxnID]
		return now.State != ongoing || now.StartTimestamp != open.StartTimestamp
	})
	deadline := time.UnixMilli(open.StartTimestamp + int64(open.TimeoutMillis))
	return strings.HasSuffix(now.State, "Abort") && time.Now().After(deadline)
}

// failServers kills and freezes a server in each role. The programs take turns to provide the open transaction.
func (p *proof) failServers() {
	for i, r := range p.servers.roles() {
		// After a failure, clients may know only the other gateway. They leave it at once if it is killed, but can need
		// minutes if it is frozen, so the freeze comes first.
		p.freezeServer(r, p.programs[(i+1)%len(p.programs)])
		p.killServer(r, p.programs[i%len(p.programs)])
	}
}

func (p *proof) killServer(r role, w *program) {
	if isSpared(r.name) {
		return
	}
	victim := p.takeDown(r, w, syscall.SIGKILL)
	p.advances("a kill of the " + r.name)
	victim.Wait(p.t)
	p.restart(victim)
}

func (p *proof) freezeServer(r role, w *program) {
	if isSpared(r.name) {
		return
	}
	victim := p.takeDown(r, w, syscall.SIGSTOP)
	if slices.Contains(p.cluster.gateways, victim) {
		// Some clients, such as Java's admin client, keep trying a frozen server for minutes. So this freeze only outlasts
		// their timeouts.
		time.Sleep(transactionTimeout + time.Second)
		p.logf("a freeze of the %s", r.name)
	} else {
		p.advances("a freeze of the " + r.name)
	}
	victim.Signal(p.t, syscall.SIGCONT)
	p.down = nil
	p.servers.awaitReplicas()
	p.advances("its end")
}

// takeDown signals the server that has a role for an open transaction, and returns it once another has that role.
func (p *proof) takeDown(r role, w *program, signal syscall.Signal) *system.Server {
	open := p.stop(w)
	victim := p.signal(r, open, signal)
	p.resume(w)
	p.awaitSuccessor(r, open)
	p.logf("%s has another %s", open.TxnID, r.name)
	return victim
}

func (p *proof) signal(r role, open openTransaction, signal syscall.Signal) *system.Server {
	var victim *system.Server
	p.await("a "+r.name, func() bool {
		victim = r.holder(open)
		return victim != nil
	})
	p.closeAdmin()
	victim.Signal(p.t, signal)
	p.down = victim
	return victim
}

func (p *proof) awaitSuccessor(r role, open openTransaction) {
	p.await("another "+r.name, func() bool {
		holder := r.holder(open)
		return holder != nil && holder != p.down
	})
}

func (p *proof) restart(s *system.Server) {
	p.servers.restart(s)
	p.keepLog("server", s.Process)
	p.down = nil
	p.servers.awaitReplicas()
}

// finish ends the input and the programs, and reads the whole output again.
func (p *proof) finish() {
	rounds := p.counts.endInput()
	p.await("the last round", func() bool { return p.counts.reached(rounds) && len(p.open("")) == 0 })
	for _, w := range p.programs {
		w.Kill()
	}
	p.counts.requireExact(p)
}
