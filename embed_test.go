package millrace_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestEmbeddedBrokerKeepsItsDataAndReleasesItsDirectory(t *testing.T) {
	system.Test(t)
	o := millrace.Options{DataDir: t.TempDir()}
	for offset := range uint64(2) {
		b, err := millrace.Start(t.Context(), o)
		require.NoError(t, err)
		_, err = millrace.Start(t.Context(), o)
		require.ErrorIs(t, err, vfs.ErrLocked)

		p, err := b.Client().NewProducer()
		require.NoError(t, err)
		ack, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("v")})
		require.NoError(t, err)
		require.Equal(t, offset, ack.Offset)
		require.NoError(t, b.Close())
		require.NoError(t, b.Close())
	}
}

func TestEmbeddedBrokerThatFailsToStartHoldsNothing(t *testing.T) {
	system.Test(t)
	dir := t.TempDir()
	other, err := millrace.Start(t.Context(), millrace.Options{DataDir: t.TempDir()})
	require.NoError(t, err)
	defer other.Close()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	_, err = millrace.Start(t.Context(), millrace.Options{})
	require.ErrorContains(t, err, "DataDir is required")
	_, err = millrace.Start(t.Context(), millrace.Options{DataDir: dir, Listen: ":0"})
	require.ErrorContains(t, err, "must be a loopback address")
	_, err = millrace.Start(t.Context(), millrace.Options{DataDir: dir, Listen: other.Addr()})
	require.ErrorContains(t, err, "address already in use")
	_, err = millrace.Start(canceled, millrace.Options{DataDir: dir})
	require.ErrorIs(t, err, context.Canceled)

	b, err := millrace.Start(t.Context(), millrace.Options{DataDir: dir})
	require.NoError(t, err)
	require.NoError(t, b.Close())
}

func TestEmbeddedBrokerHoldsAnUpgrade(t *testing.T) {
	system.Test(t)
	dir := t.TempDir()
	_, err := millrace.Start(t.Context(), millrace.Options{DataDir: dir, UpgradeHold: "0.9.0"})
	require.ErrorContains(t, err, "only at release 0.10.0")

	nodeFileAfterRun := func(hold string) string {
		b, err := millrace.Start(t.Context(), millrace.Options{DataDir: dir, UpgradeHold: hold})
		require.NoError(t, err)
		require.NoError(t, b.Close())
		content, err := os.ReadFile(filepath.Join(dir, "NODE"))
		require.NoError(t, err)
		return string(content)
	}
	require.Contains(t, nodeFileAfterRun("0.10.0"), "millrace node 9 ")
	require.Contains(t, nodeFileAfterRun(""), "millrace node 10 ")
	require.Contains(t, nodeFileAfterRun("0.10.0"), "millrace node 10 ", "a late hold turns nothing off")
}
