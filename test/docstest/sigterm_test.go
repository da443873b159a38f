package docstest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The tests in this file send SIGTERM to the manual's long-running programs while they have a backlog. A program must
// exit by itself, leave most of the backlog, and have settled all that it has begun.

// backlogSize is far more than a worker handles before a test notices its first ack.
const backlogSize = 30_000

// site is a broker for one program.
type site struct {
	*client.Client
	dir string
	env []string
}

func newSite(t *testing.T) site {
	dir := t.TempDir()
	build(t, filepath.Join(dir, "bin", "millrace"))
	at := startBroker(t, dir, "--api", "127.0.0.1:0")
	c, err := client.Open(t.Context(), at.Client)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return site{c, dir, []string{"MILLRACE_ADDR=" + at.Client, "MILLRACE_URL=http://" + at.API}}
}

// fill publishes a backlog that every handler of the guides accepts.
func (s site) fill(t *testing.T, topic, eventType string) {
	p, err := s.NewProducer()
	require.NoError(t, err)
	for i := range backlogSize {
		m := client.Message{Topic: topic, Key: fmt.Append(nil, i%50), Value: fmt.Appendf(nil, `{"id":"e%d","cents":1,"kg":1,"to":"a@b"}`, i)}
		m.SetHeader("type", []byte(eventType))
		require.NoError(t, p.Async(m, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

func (s site) start(t *testing.T, command ...string) *system.Process {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir, cmd.Env = s.dir, s.env
	return system.Start(t, cmd)
}

// terminateWorker runs a worker until it has acked a job, and then stops it.
func (s site) terminateWorker(t *testing.T, topic, queue string, command ...string) {
	p := s.start(t, command...)
	system.Await(t, "the first ack", func() bool {
		info, _ := s.DescribeSubscription(t.Context(), topic, queue) // the worker creates it
		return info.Counts.Acked > 0 || p.Exited()
	})
	p.Signal(t, syscall.SIGTERM)
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	s.requireCleanStop(t, topic, queue)
}

// requireCleanStop checks that jobs are left, and that none of them has run.
func (s site) requireCleanStop(t *testing.T, topic, queue string) {
	left := 0
	for job, err := range s.Peek(t.Context(), topic, 0, queue, protocol.StateAny, 0) {
		require.NoError(t, err)
		require.Zero(t, job.Attempts, "the job at %d is %s", job.Offset, job.State)
		if left++; left == 2000 { // no worker holds more
			return
		}
	}
	require.Fail(t, "the worker has worked through its backlog")
}

// committed returns how many records of a topic the group billing has committed.
func (s site) committed(t *testing.T, topic string) (records uint64) {
	list, err := s.Committed(t.Context(), "billing", topic)
	require.NoError(t, err)
	for _, partition := range list {
		if partition.Committed <= backlogSize { // otherwise it has no commit
			records += partition.Committed
		}
	}
	return records
}

func compileGo(t *testing.T, program string) string {
	binary := filepath.Join(t.TempDir(), "program")
	require.NoError(t, os.WriteFile(binary+".go", []byte(program), 0o600))
	report, err := exec.Command("go", "build", "-o", binary, binary+".go").CombinedOutput()
	require.NoError(t, err, "%s", report)
	return binary
}

// selfTerminating has the context of a service, and a function that sends it SIGTERM and waits until that has arrived.
const selfTerminating = `
var service, stopService = signal.NotifyContext(context.Background(), syscall.SIGTERM)

func terminate() {
	check(syscall.Kill(os.Getpid(), syscall.SIGTERM))
	<-service.Done()
}
`

// asService turns a program of the Go guide into a service, as its comments say. It gets SIGTERM at its first message.
func asService(program string) string {
	program = strings.Replace(program, "context.WithCancel(context.Background())", "service, stopService", 1)
	program = strings.Replace(program, "\t\"os\"\n", "\t\"os\"\n\t\"os/signal\"\n\t\"syscall\"\n", 1)
	program = regexp.MustCompile(`(?m)^\t+stop\(\).*\n`).ReplaceAllString(program, "")
	return regexp.MustCompile(`(?m)^\t+fmt\.Printf.*\n`).ReplaceAllString(program, "${0}terminate()\n") + selfTerminating
}

// transactionalLoop is the program around the loop of a transactional producer.
const transactionalLoop = `package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/millrace-mq/millrace/client"
)

func main() {
	c, err := client.Open(service, os.Getenv("MILLRACE_ADDR"))
	check(err)
	if err := run(service, c); !errors.Is(err, context.Canceled) {
		check(err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func invoice(order []byte) []byte {
	fmt.Println("invoice")
	terminate()
	return order
}

func run(ctx context.Context, c *client.Client) (err error) {
LOOP
	return nil
}
` + selfTerminating

func TestGoProgramsOfTheGuidesStopAtSIGTERM(t *testing.T) {
	t.Parallel()
	pages := documents(t)
	guide := blocks(pages["docs/applications/go.md"], "go")
	runToEnd := func(t *testing.T, topic, program string) (s site, handled uint64) {
		s = newSite(t)
		s.fill(t, topic, "")
		p := s.start(t, compileGo(t, program))
		require.Zero(t, p.Wait(t), "%s", &p.Stderr)
		return s, uint64(strings.Count(p.Stdout.String(), "\n"))
	}

	t.Run("queue", func(t *testing.T) {
		s, handled := runToEnd(t, "thumbnails", asService(guide[0]))
		s.requireCleanStop(t, "thumbnails", "resizers")
		info, err := s.DescribeSubscription(t.Context(), "thumbnails", "resizers")
		require.NoError(t, err)
		require.Equal(t, handled, info.Counts.Acked)
	})
	t.Run("group", func(t *testing.T) {
		s, handled := runToEnd(t, "payments", asService(guide[1]))
		require.Positive(t, handled)
		require.Equal(t, handled, s.committed(t, "payments"))
	})
	t.Run("transaction", func(t *testing.T) {
		loop := blocks(pages["docs/applications/transactions.md"], "go fragment")[1]
		s, handled := runToEnd(t, "orders", strings.Replace(transactionalLoop, "LOOP", loop, 1))
		require.EqualValues(t, 1, handled)
		require.Equal(t, handled, s.committed(t, "orders"))
	})
	t.Run("tutorial", func(t *testing.T) {
		s := newSite(t)
		s.fill(t, "mails", "")
		require.NoError(t, os.Mkdir(s.dir+"/customers", 0o700))
		for key := range 50 {
			require.NoError(t, os.WriteFile(fmt.Sprint(s.dir, "/customers/", key), []byte("a@b"), 0o600))
		}
		s.terminateWorker(t, "mails", "mailer", compileGo(t, blocks(pages[tutorial], "go")[0]))
	})
}
