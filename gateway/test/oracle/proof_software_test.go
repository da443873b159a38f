//go:build clients

package oracle

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestFaultsUnderTransactions(t *testing.T) {
	if !*faults {
		t.Skip("run make kafka-transaction-proof")
	}
	for name, run := range map[string]func(*proof){"clients": proveClients, "streams": proveStreams, "connect": proveConnect, "flink": proveFlink} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProof(t)
			defer p.explainFailure()
			run(p)
			p.finish()
		})
	}
}

func millis(name string, d time.Duration) string { return fmt.Sprint(name, "=", d.Milliseconds()) }

func fixedPrefixes(prefixes ...string) func() []string { return func() []string { return prefixes } }

// properties returns the settings of a Java client that soon gives up on a frozen server, each with a prefix.
func (p *proof) properties(prefix string) string {
	return strings.Join([]string{
		p.cluster.properties(prefix),
		"bootstrap.servers=" + strings.Join(p.seeds(), ","),
		millis("request.timeout.ms", requestTimeout),
		millis("socket.connection.setup.timeout.max.ms", 10*time.Second), // no more than the first attempt
	}, "\n"+prefix)
}

// memberSettings have the same names in Java and librdkafka.
func memberSettings() []string {
	return []string{millis("session.timeout.ms", sessionTimeout), millis("heartbeat.interval.ms", 2*time.Second),
		millis("max.poll.interval.ms", rebalanceTimeout), millis("transaction.timeout.ms", transactionTimeout)}
}

// proveClients copies the input with a group of three members, each of another client.
func proveClients(p *proof) {
	j := findJDK(p.t, "kafka").compile(p.t, "testdata/Copier.java")
	seeds := strings.Join(p.seeds(), ",")
	settings := append(memberSettings(), "group.id="+proofGroup, "auto.offset.reset=earliest", "enable.auto.commit=false", "isolation.level=read_committed")
	java := writeFile(p.t, p.properties(""), strings.Join(settings, "\n"), "transactional.id=java")
	librdkafka := slices.Concat([]string{"testdata/copier.py"}, p.cluster.librdkafkaLogin(), settings, []string{"transactional.id=librdkafka",
		"bootstrap.servers=" + seeds, millis("socket.timeout.ms", requestTimeout), millis("socket.connection.setup.timeout.ms", 10*time.Second)})
	self, err := os.Executable()
	require.NoError(p.t, err)

	p.count(proofPartitions, p.publisher(roundNumber))
	add := func(id string, command func() *exec.Cmd) {
		p.add(&program{name: id, command: command, prefixes: fixedPrefixes(id), printsCommits: true})
	}
	add("java", func() *exec.Cmd { return j.command("Copier", java) })
	add("librdkafka", func() *exec.Cmd { return exec.Command(confluentPython, librdkafka...) })
	add(franzID, func() *exec.Cmd {
		return exec.Command(self, "-test.run=^TestFranzCopier$", "-copier-seeds", seeds, "-copier-ca", p.cluster.ca)
	})
	p.advances("the start")
	for _, w := range p.programs {
		p.killProgram(w)
		p.freezeProgram(w)
	}
	p.failServers()
	for _, w := range p.programs[1:] { // failServers has done it for the first
		p.killServer(p.servers.roles()[0], w)
	}
}

// proveStreams counts the input with two instances, through a repartition topic and a store with a changelog.
func proveStreams(p *proof) {
	j := findJDK(p.t, "kafka").compile(p.t, "testdata/Count.java")
	p.count(proofPartitions, p.publisher(func(key string, _ int64) string { return key }))
	for _, name := range []string{"streams1", "streams2"} {
		dir := p.t.TempDir()
		config := writeFile(p.t, p.properties(""), strings.Join(memberSettings(), "\n"),
			"application.id="+proofGroup,
			"processing.guarantee=exactly_once_v2",
			"state.dir="+dir,
			"statestore.cache.max.bytes=0", // publish every count
			"commit.interval.ms=1000",
		)
		command := func() *exec.Cmd {
			cmd := j.command("Count", config, inputTopic, outputTopic)
			cmd.Env = []string{"ROCKSDB_SHAREDLIB_DIR=" + p.t.TempDir()} // a killed process leaves the library behind
			return cmd
		}
		prefixes := func() []string {
			var process struct{ ProcessID string }
			text, err := os.ReadFile(filepath.Join(dir, proofGroup, "kafka-streams-process-metadata"))
			if err != nil || json.Unmarshal(text, &process) != nil {
				return nil // it is still starting
			}
			return []string{proofGroup + "-" + process.ProcessID}
		}
		p.add(&program{name: name, command: command, prefixes: prefixes})
	}
	p.advances("the start")
	p.killProgram(p.programs[0])
	p.freezeProgram(p.programs[1])
	p.failServers()
}

// proveConnect runs an exactly-once source with three tasks on two workers.
func proveConnect(p *proof) {
	const connector = "rounds"
	j := findJDK(p.t, "kafka").withPrograms(p.t)
	file := filepath.Join(p.t.TempDir(), "rounds")
	require.NoError(p.t, os.WriteFile(file, nil, 0o600))
	p.count(proofPartitions, func(round int64) error { return os.Truncate(file, round) })

	addrs := system.FreeAddrs(p.t, loopback, 2)
	url := func(worker int) string { return "http://" + addrs[worker] + "/connectors/" + connector }
	for i, addr := range addrs {
		config := writeFile(p.t, p.properties(""), p.properties("producer."), p.properties("consumer."), p.properties("admin."),
			connectSettings(proofGroup, "http://"+addr),
			"exactly.once.source.support=enabled",
			"scheduled.rebalance.max.delay.ms=0",
			millis("rebalance.timeout.ms", rebalanceTimeout),
			millis("session.timeout.ms", transactionTimeout+requestTimeout), // or the other worker would end the transaction first
			millis("producer.transaction.timeout.ms", transactionTimeout),
		)
		prefixes := func() (ids []string) {
			for _, task := range connectTasks(p.t, url(i)) {
				if task.Worker == addr {
					ids = append(ids, fmt.Sprintf("%s-%s-%d", proofGroup, connector, task.ID))
				}
			}
			return ids
		}
		p.add(&program{name: fmt.Sprint("worker", i+1), command: func() *exec.Cmd { return j.command(connectWorker, config) }, prefixes: prefixes})
	}
	settings := fmt.Sprintf(`{"connector.class": "RoundSource", "file": %q, "keys": %d, "tasks.max": 3, "exactly.once.support": "required",
		"transaction.boundary": "interval", "transaction.boundary.interval.ms": 1000}`, file, proofPartitions)
	p.await("the connector", func() bool { return put(p.t, url(0)+"/config", settings) })

	// Connect never restarts a task that has failed, as one does when its transaction times out.
	// A task counts as failed until it has started again, so an early second restart would interrupt the first.
	var checked time.Time
	p.repair = func() {
		if time.Since(checked) > transactionTimeout {
			p.restartFailedTasks(url(slices.IndexFunc(p.programs, func(w *program) bool { return !w.stopped })))
			checked = time.Now()
		}
	}
	p.advances("the start")
	p.killProgram(p.programs[0])
	p.freezeProgram(p.programs[1])
	p.failServers()
}

type connectTask struct {
	ID           int
	State, Trace string
	Worker       string `json:"worker_id"`
}

// connectTasks returns nil if the worker does not answer.
func connectTasks(t *testing.T, connector string) []connectTask {
	var status struct{ Tasks []connectTask }
	tryRequest(t, http.MethodGet, connector+"/status", func(r *http.Response) error { return json.NewDecoder(r.Body).Decode(&status) })
	return status.Tasks
}

func (p *proof) restartFailedTasks(connector string) {
	for _, task := range connectTasks(p.t, connector) {
		if task.State == "FAILED" {
			reason, _, _ := strings.Cut(task.Trace, "\n")
			p.logf("task %d has failed: %s", task.ID, reason)
			tryRequest(p.t, http.MethodPost, fmt.Sprintf("%s/tasks/%d/restart", connector, task.ID), func(*http.Response) error { return nil })
		}
	}
}

// tryRequest sends a request to a worker that may be starting, rebalancing, or waiting for a frozen one.
func tryRequest(t *testing.T, method, url string, read func(*http.Response) error) {
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	require.NoError(t, err)
	if response, err := http.DefaultClient.Do(request); err == nil {
		defer response.Body.Close()
		_ = read(response) // the caller tries again
	}
}

// proveFlink copies the input with two sinks, one for each way in which Flink finds the transactions of a dead process.
// It does not freeze the job: Flink loses a transaction that times out after its checkpoint, with Kafka too.
func proveFlink(p *proof) {
	sinks := []string{"INCREMENTING", "POOLING"}
	j := jdkWith(p.t, ".flink/jars", "flink").compile(p.t, "testdata/flink/*.java")
	dir := p.t.TempDir()
	crash := filepath.Join(dir, "crash")
	config := writeFile(p.t, p.properties(""), "group.id="+proofGroup, millis("transaction.timeout.ms", 15*time.Minute))
	p.count(len(sinks)*proofPartitions, p.publisher(roundNumber))
	job := &program{name: "flink", prefixes: fixedPrefixes(sinks...), command: func() *exec.Cmd {
		return j.command("FlinkCopy", slices.Concat([]string{config, dir}, lastCheckpoint(p.t, dir))...)
	}}
	p.add(job)
	p.advances("the start")

	// The next process must commit the transactions of the checkpoint, and one of them has a new coordinator by then.
	require.NoError(p.t, os.WriteFile(crash, nil, 0o600))
	job.stopped = true
	job.Wait(p.t)
	require.NoError(p.t, os.Remove(crash))
	left, coordinator := p.open(sinks...), p.servers.roles()[0]
	require.NotEmpty(p.t, left)
	uncommitted := map[string][]place{}
	for _, sink := range sinks {
		uncommitted[sink] = p.firstRecords(p.open(sink))
	}
	victim := p.signal(coordinator, left[0], syscall.SIGKILL)
	p.awaitSuccessor(coordinator, left[0])
	p.restart(victim)
	p.start(job)
	p.advances("a crash between a checkpoint and its commits")
	for sink, records := range uncommitted {
		require.True(p.t, slices.ContainsFunc(records, p.counts.committed), "the sink %s has committed none of %v", sink, records)
	}

	p.failServers()
	p.killProgram(job) // the output advances only if the next process finds and aborts what is open
}

// firstRecords returns where open transactions begin in the partitions of the output.
func (p *proof) firstRecords(open []openTransaction) (first []place) {
	p.producers().EachProducer(func(d kadm.DescribedProducer) {
		if slices.ContainsFunc(open, func(o openTransaction) bool { return o.ProducerID == d.ProducerID }) {
			first = append(first, place{d.Partition, d.CurrentTxnStartOffset})
		}
	})
	return first
}

// lastCheckpoint returns the directory of the newest complete checkpoint, if there is one.
func lastCheckpoint(t *testing.T, dir string) (last []string) {
	files, err := filepath.Glob(filepath.Join(dir, "checkpoints/*/chk-*/_metadata"))
	require.NoError(t, err)
	highest := 0
	for _, file := range files {
		checkpoint := filepath.Dir(file)
		number, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(checkpoint), "chk-"))
		require.NoError(t, err)
		if number > highest {
			highest, last = number, []string{checkpoint}
		}
	}
	return last
}
