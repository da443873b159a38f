package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestInstructionsThatAreNotReproducedAreRefused(t *testing.T) {
	text, err := os.ReadFile("../../docker/Dockerfile")
	require.NoError(t, err)
	config, err := parseLastStage(string(text))
	require.NoError(t, err)
	require.Contains(t, config.ExposedPorts, "7654/tcp")
	require.Contains(t, config.Volumes, "/data")
	for _, line := range []string{"WORKDIR /data", "COPY LICENSE /", "ENV A=1 B=2", "USER $U", `VOLUME ["/a"]`, "EXPOSE 53/udp", "CMD server"} {
		_, err := parseLastStage(string(text) + line)
		require.Error(t, err, line)
	}
}
