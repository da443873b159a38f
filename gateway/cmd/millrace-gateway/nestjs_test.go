//go:build clients

package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClientsOfNestJSGetTheirOwnReplies(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "dev")
	for _, topic := range []string{"double", "double.reply", "square", "square.reply"} {
		millrace(t, "topics", "create", topic, "--partitions", "2", "--addr", g.Client)
	}
	p := kafkaClient{needs: "node", interpreter: "node", script: "with_nestjs.js"}.start(t, target{addr: g.Kafka}, nil)
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	require.Equal(t, []string{"6", "9", "8", "16"}, strings.Fields(p.Stdout.String()))
}
