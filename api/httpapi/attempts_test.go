package httpapi_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestBatchesThatAreNackedShrinkNearTheLimit(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.createQueue("t", "q", `"backoff_min":"0"`)
		a.jobs(0, 20, "normal")
		for _, want := range []int{20, 20, 20, 10, 1} {
			r := a.ok("POST" + q + "/receive?max=100")
			require.Len(t, strings.Fields(r.get("messages.*.offset")), want)
			a.ok("POST"+q+"/nack", r.receipts())
		}
	})
}

func TestAPartitionWithJobsNearTheirLimitKeepsNoTurn(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.createQueue("t", "q", `"backoff_min":"0"`)
		a.jobs(0, 20, "normal")
		for range 3 {
			a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive?max=100").receipts())
		}
		a.jobs(1, 20, "normal")
		var attempts []string
		for range 4 {
			attempts = append(attempts, a.ok("POST"+q+"/receive?max=2").get("messages.*.attempt"))
		}
		require.ElementsMatch(t, []string{"4", "1 1", "4", "1 1"}, attempts)
	})
}

func TestDiscardedJobsAreLoggedCountedAndDiagnosed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.Log = logger }}))
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","dead_letter":"-","settings":{"max_attempts":1}}`)
		a.createQueue("t", "keeps", `"max_attempts":1`)
		a.jobs(0, 300, "normal")
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=298").receipts())
		a.ok("POST"+q+"/nack", a.ok("POST"+q+"/receive").receipts())
		a.ok("POST"+q+"/dead", a.ok("POST"+q+"/receive").receipts())
		a.jobs(1, 1, "normal")
		a.ok("POST" + q + "/receive?visibility=1s")
		a.ok("POST /v1/topics/t/queues/keeps/receive?visibility=1s")
		testenv.Sleep(15 * time.Second)

		require.EqualValues(t, 3, a.stat("messages_discarded"))
		require.Contains(t, log.String(), `without a dead letter" topic=t subscription=q messages=3 out_of_attempts=2 rejected=1 last=t/1@0`)
		require.Equal(t, 1, strings.Count(log.String(), "without a dead letter"))
		require.Contains(t, a.diagnosisOfQueue(), "3 jobs were discarded without a dead letter, most recently t/1@0, 14 seconds ago")
		require.Equal(t, activity.Dying, a.activity().State, "although they are less than 1% of the jobs")

		testenv.Sleep(30 * time.Minute)
		require.Contains(t, a.diagnosisOfQueue(), "The queue is empty; 3 jobs were discarded")
		testenv.Sleep(31 * time.Minute)
		require.Equal(t, "The queue is empty.", a.diagnosisOfQueue())
	})
}
