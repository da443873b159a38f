package httpapi_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAStopWaitsForTheJobsOfNamedWorkers(t *testing.T) {
	for name, end := range map[string]func(a *api, job reply){
		"ack":              func(a *api, job reply) { a.ok("POST"+q+"/ack", job.receipts()) },
		"settle":           func(a *api, job reply) { a.ok("POST"+q+"/settle", job.items(1, `"ack"`)).has("messages", "[]") },
		"transaction":      func(a *api, job reply) { a.ok("POST"+q+"/ack-and-publish", job.receipts(`"messages":[]`)) },
		"the lease ends":   func(a *api, job reply) { a.ok("POST"+q+"/extend", job.receipts(`"visibility":"500ms"`)) },
		"half of the time": func(*api, reply) { testenv.Sleep(20 * time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, a *api) {
				a.fill("t", 2)
				a.ok("POST" + q + "/receive?visibility=1h")
				job := a.ok("POST" + q + "/receive?consumer=w&visibility=5s")
				idle := a.start("POST" + q + "/receive?wait=1m")
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				stopped := make(chan error, 1)
				go func() { stopped <- a.server.Shutdown(ctx) }()
				(<-idle).has("messages", "[]")
				a.ok("POST"+q+"/extend", job.receipts(`"visibility":"1h"`))
				testenv.Sleep(10 * time.Second)
				a.fill("t", 1)
				a.do("POST"+q+"/receive").problem(503, "SHUTTING_DOWN", "")
				end(a, job)
				testenv.Sleep(time.Second)
				require.Len(t, stopped, 1)
				require.NoError(t, <-stopped)
			})
		})
	}
}
