package httpapi_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// heldWorker is the example with a job that runs until its standard input is closed.
const heldWorker = `
import sys, worker
def job(message):
    print("started", message["value"], flush=True)
    sys.stdin.read()
worker.Worker(sys.argv[1], job).run()
`

// unreliable relays POST requests. For each route it drops the first connection and answers the second request with
// 503. It also reports a visibility of 60 ms, so that a worker extends at once while no lease is close to its end.
func unreliable(t *testing.T, url string) string {
	var mu sync.Mutex
	requests := map[string]int{}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body bytes.Buffer
		_, err := io.Copy(&body, r.Body)
		mu.Lock()
		requests[path.Base(r.URL.Path)]++
		n := requests[path.Base(r.URL.Path)]
		mu.Unlock()
		switch {
		case n == 1 || err != nil:
			panic(http.ErrAbortHandler)
		case n == 2:
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			answer := fetch("POST", url+r.URL.Path, body.String())
			_, _ = io.WriteString(w, strings.Replace(answer, `"visibility_seconds":3600`, `"visibility_seconds":0.06`, 1))
		}
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func TestThePythonWorkerReconnectsExtendsAndDrains(t *testing.T) {
	python := system.Tool(t, "python3")
	url := startDev(t)
	const queue = "/v1/topics/jobs/queues/workers"
	jobs := url + "/v1/topics/jobs"
	fetch("POST", jobs+"/queues", `{"name":"workers","settings":{"visibility":"1h"}}`)
	fetch("POST", jobs+"/messages?partition=0", "first")
	fetch("POST", jobs+"/messages?partition=0", "second")
	cmd := direct(exec.Command(python, "-B", "-c", heldWorker, unreliable(t, url)+queue))
	cmd.Dir = "../../../examples/http"
	job, err := cmd.StdinPipe()
	require.NoError(t, err)
	p := system.Start(t, cmd)
	extensions := func() int { return strings.Count(fetch("GET", jobs+"/trace?partition=0&offset=0", ""), "EXTENDED") }
	require.Eventually(t, func() bool { return extensions() > 0 }, patience, 20*time.Millisecond)

	p.Signal(t, syscall.SIGTERM)
	eventually(t, "stopping", p.Stderr.String)
	require.NoError(t, job.Close())
	require.Zero(t, p.Wait(t), p.Stderr.String())
	require.Equal(t, "started first\n", p.Stdout.String())
	state := fetch("GET", url+queue, "")
	require.Contains(t, state, `"ready":1,"leased":0,"retrying":0,"acked":1`)
	for _, verb := range []string{"receive", "extend", "ack"} {
		require.Contains(t, p.Stderr.String(), verb+" failed: HTTP Error 503")
	}
}
