//go:build clients

package docstest

import (
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var workCall = regexp.MustCompile(`\.work\(["'](\w+)["'], ["'](\w+)["']`)

func TestManualWorkersStopAtSIGTERM(t *testing.T) {
	t.Parallel()
	pages := documents(t)
	check := func(language, worker string, command ...string) {
		call := workCall.FindStringSubmatch(worker)
		require.NotNil(t, call, worker)
		topic, queue, eventType := call[1], call[2], "order.placed"
		if queue == "refunds" {
			eventType = "order.refunded"
		}
		t.Run(language+"/"+queue, func(t *testing.T) {
			s := newSite(t)
			s.env = append(s.env, "PYTHONPATH="+absolutePath(t, "client/python"))
			s.fill(t, topic, eventType)
			s.terminateWorker(t, topic, queue, command...)
		})
	}
	for _, worker := range slices.Concat(blocks(pages[events], "python worker"), blocks(pages["docs/applications/jobs.md"], "python worker")) {
		check("python", worker, toolsPython(t), "-B", "-c", worker)
	}
	workers := blocks(pages[events], "ts worker")
	for i, command := range compileTypeScript(t, workers) {
		check("typescript", workers[i], command...)
	}
}
