package backup

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func madeWithSchema(t *testing.T, cl *client.Client) {
	made(t, cl, "a", partitions(1))
	for _, document := range []string{`{"type":"number"}`, `{"type":"integer"}`} {
		_, _, err := cl.SetSchema(t.Context(), "a", []byte(document), client.SchemaEnforce)
		require.NoError(t, err)
	}
	sent(t, cl, "a", "1")
}

func requireSchema(t *testing.T, cl *client.Client, topic string) {
	s, err := cl.DescribeSchema(t.Context(), topic, 1)
	require.NoError(t, err)
	require.Equal(t, `{"type":"number"}`, string(s.Document))
	p, err := cl.NewProducer()
	require.NoError(t, err)
	_, err = p.Send(t.Context(), client.Message{Topic: topic, Value: []byte("1.5")})
	require.ErrorIs(t, err, protocol.SchemaViolation)
}

func TestSchemaSurvivesBackupAndRestore(t *testing.T) {
	b := brokertest.Start(t)
	madeWithSchema(t, open(t, b.Addr()))
	file, dir := filepath.Join(t.TempDir(), "b.tar"), t.TempDir()
	must(t, "backup", b.Dir(), file)
	must(t, "restore", file, dir)
	must(t, "restore", "--topic", "a", "--as", "b", file, dir)
	verified(t, dir)
	cl := open(t, brokertest.Start(t, brokertest.Options{Dir: dir}).Addr())
	requireSchema(t, cl, "a")
	requireSchema(t, cl, "b")
}

func TestSchemaSurvivesAClusterBackup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cl := clustertest.Start(t).Client()
		madeWithSchema(t, cl)
		file := filepath.Join(t.TempDir(), "cluster.tar")
		_, err := backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)
		requireSchema(t, clusterFrom(t, file).Client(), "a")
	})
}
