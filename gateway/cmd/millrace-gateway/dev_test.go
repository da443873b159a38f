package main

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDevServesTheHealthOfItsBroker(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "dev")
	var ports map[string]string
	require.True(t, g.ReadPorts(t, g.PortFile, &ports))
	for path, want := range map[string]string{"/healthz": `"ok"`, "/metrics": "millrace_problems"} {
		status, body := get(t, ports["broker-http"], path)
		require.Equal(t, http.StatusOK, status, body)
		require.Contains(t, body, want)
	}

	taken := launch(t, g.Cmd.Path, "dev", "--kafka", anyPort, "--broker-http", ports["broker-http"])
	require.NotZero(t, taken.Wait(t))
	require.Contains(t, taken.Stderr.String(), "name another address with --broker-http")
}
