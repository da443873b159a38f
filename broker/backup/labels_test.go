package backup

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The tags and several attributes of an SQS queue are labels.
var someLabels = settingrules.Labels{"tag.team": "billing", "sqs.DelaySeconds": "5"}

func labeled(t *testing.T, cl *client.Client) {
	made(t, cl, "jobs", partitions(2))
	_, err := cl.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "sqs"}, false)
	require.NoError(t, err)
	require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpSubscriptionLabel, "jobs", &settingrules.LabelChange{Name: "sqs", Set: someLabels}, nil))
}

func requireLabels(t *testing.T, cl *client.Client, topic string) {
	t.Helper()
	var reply settingrules.LabelReply
	require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpSubscriptionLabels, topic, &protocol.SubscriptionName{Name: "sqs"}, &reply))
	require.Equal(t, someLabels, reply.Labels)
}

func TestLabelsSurviveBackupAndRestore(t *testing.T) {
	b, file, dir := brokertest.Start(t), filepath.Join(t.TempDir(), "all.tar"), filepath.Join(t.TempDir(), "restored")
	labeled(t, open(t, b.Addr()))
	must(t, "backup", b.Dir(), file)
	must(t, "restore", file, dir)
	must(t, "restore", file, dir, "--topic", "jobs", "--as", "copy")
	cl := open(t, brokertest.Start(t, brokertest.Options{Dir: dir}).Addr())
	requireLabels(t, cl, "jobs")
	requireLabels(t, cl, "copy")
}

func TestLabelsSurviveBackupAndRestoreOfACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cl, file := clustertest.Start(t).Client(), filepath.Join(t.TempDir(), "cluster.tar")
		labeled(t, cl)
		_, err := backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)
		requireLabels(t, clusterFrom(t, file).Client(), "jobs")
	})
}
