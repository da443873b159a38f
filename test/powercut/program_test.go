package powercut

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// patience is how long what must happen may take, and look how often a test looks.
const (
	patience = system.Patience
	look     = system.Poll
)

// program is a broker that is a process of its own, started by a shell that takes commands: so that it can be
// started again under the same limits, in the same namespace.
//
//	test ─▶ stdin of the shell: one command a line ─▶ broker, broker, ...
type program struct {
	t     *testing.T
	dir   string // of everything; the data is in data
	name  string // of the executable
	data  string
	stdin io.WriteCloser
	said  system.Output
	life  string
	pid   int
	addr  string
	sent  map[string]bool
	acked map[uint64]string
	no    map[string]bool // refused for certain
}

// needs skips the test where a tool is missing, or may not be used here. In make soak, which runs as root, it fails.
func needs(t *testing.T, name string, probe ...string) {
	if out, err := exec.Command(system.Tool(t, name), probe...).CombinedOutput(); err != nil {
		require.False(t, soak.Enabled(), "%s cannot be used here: %v %s", name, err, out)
		t.Skipf("%s cannot be used here: %v %s", name, err, out)
	}
}

// inShell starts the shell, below the command given.
func inShell(t *testing.T, below ...string) *program {
	name := system.Binary(t)
	p := &program{t: t, dir: t.TempDir(), name: name, sent: map[string]bool{}, acked: map[uint64]string{}, no: map[string]bool{}}
	p.data = filepath.Join(p.dir, "data")
	args := append(below, "sh", "-c", `while read -r line; do eval "$line"; done`)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = &p.said, &p.said
	var err error
	p.stdin, err = cmd.StdinPipe()
	require.NoError(t, err)
	shell := system.Launch(t, cmd)
	t.Cleanup(func() {
		p.kill()
		require.NoError(t, p.stdin.Close())
		shell.Wait(t) // its exit code is that of a broker that was killed
	})
	return p
}

func (p *program) do(line string) {
	_, err := fmt.Fprintln(p.stdin, line)
	require.NoError(p.t, err)
}

// start starts a broker, by way of the command given, and waits until it is ready.
func (p *program) start(through string, args ...string) {
	require.True(p.t, p.starts(through, args...), "%s", &p.said)
}

// starts is start of one that may end before.
func (p *program) starts(through string, args ...string) bool {
	p.life = fmt.Sprint("life", rand.Uint64())
	ports := filepath.Join(p.dir, p.life)
	p.do(fmt.Sprintf("{ %s %s server --data-dir %s --listen 127.0.0.1:0 --http 127.0.0.1:0 --port-file %s --topic.segment_bytes 1MiB %s; echo over: %s; } &",
		through, p.name, p.data, ports, strings.Join(args, " "), p.life))
	var at system.Ports
	require.Eventually(p.t, func() bool {
		text, err := os.ReadFile(ports)
		return err == nil && json.Unmarshal(text, &at) == nil || p.ended()
	}, patience, look, "%s", &p.said)
	p.addr, p.pid = at.Client, at.PID
	return p.pid != 0
}

// kill ends the broker, and any process that watches it, and waits until it is gone.
func (p *program) kill() {
	if p.pid == 0 { // it ended before it was ready
		return
	}
	if err := syscall.Kill(p.pid, syscall.SIGKILL); err == nil {
		require.Eventually(p.t, p.ended, patience, look)
	}
	p.pid = 0
}

// ended tells whether the shell saw the end of the broker, all of it: its threads hold what it held.
func (p *program) ended() bool { return strings.Contains(p.said.String(), "over: "+p.life) }

// over tells whether the broker has ended; a zombie has, too.
func (p *program) over() bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.pid))
	if err != nil || p.pid == 0 {
		return true
	}
	_, state, _ := strings.Cut(string(text), ") ")
	return strings.HasPrefix(state, "Z")
}

func (p *program) client() *client.Client {
	c, err := client.Open(p.t.Context(), p.addr, client.Backoff(2*time.Millisecond, 50*time.Millisecond))
	require.NoError(p.t, err)
	return c
}

// whileAlive returns a context that ends with the broker: a send waits for one that is slow, not for one that is gone.
func (p *program) whileAlive() (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		for ctx.Err() == nil && !p.over() {
			<-time.After(look)
		}
	})
	return ctx, func() { cancel(); watcher.Wait() }
}

// publish sends messages one by one and notes what became of each. It returns the errors.
func (p *program) publish(n, size int) (errs []error) { return p.publishBy(p.client(), n, size) }

// takes tells whether a message is acknowledged by a broker that may let nobody in any more.
func (p *program) takes() bool {
	c, err := client.Open(p.t.Context(), p.addr)
	return err == nil && len(p.publishBy(c, 1, 1000)) == 0
}

// publishBy is publish by a client, which it closes.
func (p *program) publishBy(c *client.Client, n, size int) (errs []error) {
	defer func() { _ = c.Close() }() // a broker that has ended takes nothing any more
	producer, err := c.NewProducer(client.NoRetry())
	require.NoError(p.t, err)
	alive, stop := p.whileAlive()
	defer stop()
	for range n {
		v := fmt.Sprintf("%d.%s", len(p.sent), strings.Repeat(string(rune('a'+len(p.sent)%26)), size))
		p.sent[v] = true
		ctx, done := context.WithTimeout(alive, patience)
		ack, err := producer.Send(ctx, client.Message{Topic: "t", Value: []byte(v)})
		done()
		if err == nil {
			require.NotContains(p.t, p.acked, ack.Offset, "an offset is given twice")
			p.acked[ack.Offset] = v
			continue
		}
		errs = append(errs, err)
		if errors.Is(err, protocol.NoSpace) {
			p.no[v] = true
		}
		if p.over() {
			break
		}
	}
	return errs
}

// check reads everything: what was acknowledged is there, at its offset; what was refused is not.
func (p *program) check() {
	c := p.client()
	defer func() { require.NoError(p.t, c.Close()) }()
	got := map[uint64]string{}
	next := uint64(0)
	for r, err := range c.Read(p.t.Context(), "t", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(p.t, err)
		v := string(r.Value)
		require.Equal(p.t, next, r.Offset, "a gap")
		require.True(p.t, p.sent[v], "%.40q at %d was not sent", v, r.Offset)
		require.False(p.t, p.no[v], "%.40q at %d was refused", v, r.Offset)
		got[r.Offset] = v
		next++
	}
	for offset, v := range p.acked {
		require.Equal(p.t, len(v), len(got[offset]), "acknowledged at %d of %d", offset, next)
		require.Equal(p.t, v, got[offset])
	}
}
