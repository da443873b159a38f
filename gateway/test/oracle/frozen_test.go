//go:build clients

package oracle

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	freezeTime   = 45 * time.Second // longer than Java's default timeout of a request
	shortTimeout = 5 * time.Second
)

// TestPausesWhileAGatewayIsFrozen measures for how long transactional producers wait, with their default timeouts and
// with short ones.
//
// Run it in the directory gateway, and add -kafka to measure Apache Kafka:
//
//	go test -v -tags clients -run TestPauses ./test/oracle -faults
func TestPausesWhileAGatewayIsFrozen(t *testing.T) {
	c := startMeasuredCluster(t)
	j := findJDK(t, "kafka").compile(t, "testdata/Committer.java")
	victim := c.gateways[1]
	commits := map[string]*system.Output{}
	for _, timeouts := range []string{"default", "short"} {
		java := []string{c.properties(""), "transactional.id=" + c.idAt(t, victim, "java-"+timeouts)}
		librdkafka := append(c.librdkafkaLogin(), "bootstrap.servers="+c.gateway, "transactional.id="+c.idAt(t, victim, "librdkafka-"+timeouts))
		franz := []kgo.Opt{kgo.TransactionalID(c.idAt(t, victim, "franz-"+timeouts)), kgo.TransactionTimeout(2 * freezeTime)}
		if timeouts == "short" {
			setup := millis("socket.connection.setup.timeout.ms", shortTimeout)
			java = append(java, setup, millis("request.timeout.ms", shortTimeout))
			librdkafka = append(librdkafka, setup, millis("socket.timeout.ms", shortTimeout))
			franz = append(franz, kgo.DialTimeout(shortTimeout), kgo.RequestTimeoutOverhead(shortTimeout), kgo.ProduceRequestTimeout(shortTimeout))
		}
		python := system.Start(t, exec.Command(confluentPython, append([]string{"testdata/committer.py"}, librdkafka...)...))
		logOnFailure(t, "librdkafka", python.Stderr.String)
		commits["librdkafka, "+timeouts] = &python.Stdout
		commits["Java, "+timeouts] = &j.start(t, "Committer", writeFile(t, java...)).Stdout
		commits["franz-go, "+timeouts] = keepCommitting(t, c.login(t, "admin", adminPassword).client(t, franz...))
	}
	for name, output := range commits {
		awaitCommit(t, name, output, time.Now())
	}

	frozen := time.Now()
	victim.Signal(t, syscall.SIGSTOP)
	time.Sleep(freezeTime)
	victim.Signal(t, syscall.SIGCONT)
	for _, name := range slices.Sorted(maps.Keys(commits)) {
		resumed := awaitCommit(t, name, commits[name], frozen.Add(time.Second)) // an answer may have been on its way
		t.Logf("%s timeouts: the next commit came after %.0f s", name, resumed.Sub(frozen).Seconds())
	}
}

// idAt returns a transactional ID whose coordinator is the given server.
func (c *cluster) idAt(t *testing.T, server *system.Server, prefix string) (id string) {
	admin := kadm.NewClient(c.login(t, "admin", adminPassword).client(t))
	n := 0
	system.Await(t, "an ID of the coordinator", func() bool {
		n++
		id = fmt.Sprint(prefix, "-", n)
		found := admin.FindTxnCoordinators(patient(t), id)[id]
		return fmt.Sprint(found.Host, ":", found.Port) == server.Kafka
	})
	return id
}

// keepCommitting is Committer.java with franz-go.
func keepCommitting(t *testing.T, producer *kgo.Client) *system.Output {
	var commits system.Output
	commit := func() error {
		if err := producer.BeginTransaction(); err != nil {
			return err
		}
		if err := producer.ProduceSync(t.Context(), recordForEachPartition()...).FirstErr(); err != nil {
			return err
		}
		return producer.EndTransaction(t.Context(), kgo.TryCommit)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for t.Context().Err() == nil {
			if err := commit(); err == nil {
				fmt.Fprintln(&commits, time.Now().UnixMilli())
			} else if t.Context().Err() == nil {
				aborted := producer.EndTransaction(t.Context(), kgo.TryAbort)
				t.Logf("franz-go: %v; its abort: %v", err, aborted)
			}
			time.Sleep(500 * time.Millisecond)
		}
	})
	return &commits
}

// awaitCommit returns the first time in a producer's output that follows the given one.
func awaitCommit(t *testing.T, name string, commits *system.Output, after time.Time) (at time.Time) {
	system.Await(t, "a commit of "+name, func() bool {
		for line := range strings.FieldsSeq(commits.String()) {
			n, err := strconv.ParseInt(line, 10, 64)
			require.NoError(t, err)
			if at = time.UnixMilli(n); at.After(after) {
				return true
			}
		}
		return false
	})
	return at
}
