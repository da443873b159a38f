package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/internal/testenv"
)

func TestTransactionsBeforeTheUpgradeFailWhereEachClientReportsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, brokertest.Options{Broker: func(o *core.Options) { o.UpgradeHold = "0.5.0" }})
		logged := e.recordLog()
		require.ErrorIs(t, e.franz(kgo.TransactionalID("t")).BeginTransaction(), kerr.TransactionalIDAuthorizationFailed)

		find := &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: "t", CoordinatorType: 1}
		librdkafka := e.socket()
		librdkafka.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "librdkafka"})
		require.Contains(t, *librdkafka.ask(find).(*kmsg.FindCoordinatorResponse).ErrorMessage, "Kafka transactions need a release")

		java := e.socket()
		java.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: javaClient})
		require.Equal(t, kerr.UnsupportedVersion.Code, java.ask(find).(*kmsg.FindCoordinatorResponse).ErrorCode)
		require.Equal(t, 1, logged("Kafka transactions need a release"))

		kafkaJS := e.socket()
		kafkaJS.ask(&kmsg.ApiVersionsRequest{Version: 2})
		require.Zero(t, kafkaJS.ask(find).(*kmsg.FindCoordinatorResponse).ErrorCode)
		refused := kafkaJS.ask(&kmsg.InitProducerIDRequest{TransactionalID: new("t"), TransactionTimeoutMillis: 1000}).(*kmsg.InitProducerIDResponse)
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, refused.ErrorCode)
	})
}

func TestUnsupportedAPIsAreNotAdvertised(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, admin := t.Context(), kadm.NewClient(start(t).franz())
		_, err := admin.AlterClientQuotas(ctx, nil)
		require.ErrorContains(t, err, "too old")
	})
}
