package main

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestTheGatewayOutlivesABrokenLog(t *testing.T) {
	t.Parallel()
	broker := system.Dev(t)
	system.WithBrokenLogs(t, func(t *testing.T, log *os.File) {
		cmd := exec.Command(system.Gateway(t), "--addr", broker.Client, "--kafka", "127.0.0.1:0", "--http", "127.0.0.1:0")
		cmd.Stderr = log
		g := system.StartServer(t, cmd).Ready(t)
		system.Await(t, "the metric of the log", func() bool {
			response, err := http.Get("http://" + g.HTTP + "/metrics")
			require.NoError(t, err)
			defer response.Body.Close()
			page, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			return strings.Contains(string(page), "\nmillrace_gateway_log_blocked 1\n")
		})
		g.Stop(t)
	})
}
