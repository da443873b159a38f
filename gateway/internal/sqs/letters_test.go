package sqs_test

import (
	"regexp"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withDeadLetters creates the queue jobs, whose messages move to the queue dead after one receive.
func (e endpoint) withDeadLetters() (dead, jobs *string) {
	return e.create("dead", nil), e.create("jobs", map[string]string{"RedrivePolicy": redriveTo("dead", 1)})
}

// fail sends messages and fails each once.
func (e endpoint) fail(q *string, bodies ...string) {
	for _, body := range bodies {
		e.send(q, body)
		require.Empty(e.t, e.hide(q, e.one(q), 0))
	}
	testenv.Sleep(time.Second)
}

// letters counts the dead letters as the command line and the console do.
func letters(t *testing.T, c *client.Client, topic string) int {
	counts := must(c.DescribeSubscription(t.Context(), topic, client.DeadLetterSubscription)).Counts
	return int(counts.Ready + counts.Leased + counts.Retrying)
}

func TestDeadLetterThatExpiredForSQSClientsCanBeRedriven(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e, c := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client()
		dead, q := e.withDeadLetters()
		require.Empty(t, e.set(dead, "MessageRetentionPeriod", "60"))
		e.fail(q, "pay")
		testenv.Sleep(5 * time.Minute)
		require.Empty(t, e.receive(dead, 0))
		require.Equal(t, 1, letters(t, c, "dead"))

		// After a restart, the broker compares the two queues, and the letter is within the period again.
		require.Empty(t, e.set(dead, "MessageRetentionPeriod", "3600"))
		b.Restart(false)
		testenv.Sleep(5 * time.Second)
		require.Empty(t, e.receive(dead, 0))
		must(c.Redrive(t.Context(), "dead", client.RedriveOptions{}))
		require.Equal(t, []string{"pay"}, e.drain(q))
	})
}

func TestSQSClientCanRemoveDeadLettersThatExpiredForIt(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead, q := e.withDeadLetters()
		require.Empty(t, e.set(dead, "MessageRetentionPeriod", "60"))
		expireOne := func() {
			e.fail(q, "pay")
			testenv.Sleep(2 * time.Minute)
			require.Empty(t, e.receive(dead, 0))
			require.Equal(t, 1, letters(t, c, "dead"))
		}
		expireOne()
		must(e.PurgeQueue(t.Context(), &sdk.PurgeQueueInput{QueueUrl: dead}))
		require.Zero(t, letters(t, c, "dead"))

		expireOne()
		must(e.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: dead}))
		_, err := c.DescribeTopic(t.Context(), "dead")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestRemovedDeadLetterIsGoneEverywhereAndAudited(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		ctx, e := t.Context(), s.as("owner", secret)
		dead, q := e.withDeadLetters()
		e.fail(q, "deleted", "redriven", "dropped", "purged")
		list := e.receive(dead, 0)
		require.Empty(t, e.delete(dead, list[0]))
		require.Empty(t, e.delete(dead, list[0]))
		must(s.admin.Redrive(ctx, "dead", client.RedriveOptions{Limit: 1}))
		must(s.admin.DropDeadLetters(ctx, "dead", nil, 1))
		require.Equal(t, "0 1 0", e.counts(dead))
		must(e.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: dead}))
		require.Zero(t, letters(t, s.admin, "dead"))
		require.Equal(t, []string{"redriven"}, e.drain(q))

		var records []string
		for _, m := range regexp.MustCompile(`user=(\w+) \S+ what=DEAD_LETTER_(.*)`).FindAllStringSubmatch(s.audit.String(), -1) {
			records = append(records, m[1]+" "+m[2])
		}
		require.Equal(t, []string{`owner DROP on="dead 1 of partition 0 within 0..0"`, `root REDRIVE on="dead 1 of partition 0 within 1..1"`,
			`root DROP on="dead 1 of partition 0 within 2..2"`}, records)
	})
}

func TestLetterThatATransactionAcksIsAudited(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		e := s.as("owner", secret)
		_, q := e.withDeadLetters()
		e.fail(q, "a", "b")
		for _, from := range [][2]string{{"dead", client.DeadLetterSubscription}, {"dead", "sqs"}, {"jobs", "sqs"}} {
			for d, err := range must(s.admin.Queue(from[0], from[1])).Deliveries(t.Context()) {
				require.NoError(t, err)
				require.NoError(t, d.AckAndSendAtomic(t.Context(), must(s.admin.NewProducer()), client.Message{Topic: "jobs"}))
				break
			}
		}
		require.Len(t, regexp.MustCompile(`user=root \S+ what=DEAD_LETTER_`).FindAllString(s.audit.String(), -1), 2)
	})
}

func TestLetterThatRunsOutOfAttemptsWithoutANextQueueStays(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e, c := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client()
		must(c.CreateSubscription(t.Context(), "dead", protocol.SubscriptionSpec{Name: "sqs", DeadLetter: protocol.NoDeadLetter,
			Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 1}}}, false))
		dead, q := e.withDeadLetters()
		e.fail(q, "a")
		require.Empty(t, e.hide(dead, e.one(dead), 0))
		b.Restart(false)
		require.Equal(t, 1, letters(t, b.Client(), "dead"))
	})
}

func TestDeadLetterQueueThatIsCreatedAgainShowsTheRemainingLetters(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "deleted", "kept")
		require.Empty(t, e.delete(dead, e.receive(dead, 0)[0]))
		require.NoError(t, c.DeleteSubscription(t.Context(), "dead", "sqs"))
		require.Equal(t, []string{"kept"}, e.drain(e.create("dead", nil)))
	})
}

func TestDropFreesTheGroupOfAFIFODeadLetter(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead := e.create("dead.fifo", map[string]string{"FifoQueue": "true"})
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "RedrivePolicy": redriveTo("dead.fifo", 1)})
		for _, body := range []string{"a", "b"} {
			e.sendInGroup(q, "g", body)
			require.Empty(t, e.hide(q, e.one(q), 0))
		}
		testenv.Sleep(time.Second)
		e.expect(dead, 1, "a/2")
		received := make(chan []types.Message)
		go func() { received <- e.receive(dead, 20) }()
		testenv.Sleep(time.Second)
		must(c.DropDeadLetters(t.Context(), "dead.fifo", nil, 1))
		require.Len(t, <-received, 1)
	})
}

func TestMessageThatIsRedrivenToADeadLetterQueueSurvivesARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e, c := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client()
		dead, q := e.withDeadLetters()
		last := e.create("last", nil)
		require.Empty(t, e.set(dead, "RedrivePolicy", redriveTo("last", 1)))
		e.fail(q, "a")
		require.Empty(t, e.hide(dead, e.one(dead), 0))
		testenv.Sleep(time.Second)
		require.Zero(t, letters(t, c, "dead"))
		must(c.Redrive(t.Context(), "last", client.RedriveOptions{OnlyFailed: true}))
		b.Restart(false)
		require.Equal(t, []string{"1 0 0", "0 0 0"}, []string{e.counts(dead), e.counts(last)})
		require.Equal(t, "FAILED 0/1", e.move(""))
	})
}

func TestNativeWorkerRemovesALetterFromSQSOnlyByAckingIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
		dead, q := e.withDeadLetters()
		e.fail(q, "acked", "failed")
		c := b.Client()
		for d, err := range must(c.Queue("dead", client.DeadLetterSubscription)).Deliveries(t.Context()) {
			require.NoError(t, err)
			if d.Offset == 0 {
				require.NoError(t, d.AckAndSendAtomic(t.Context(), must(c.NewProducer()), client.Message{Topic: "jobs"}))
				require.Equal(t, "1 0 0", e.counts(dead))
				continue
			}
			require.NoError(t, d.Dead(t.Context(), "failed"))
			break
		}
		b.Restart(false)
		require.Equal(t, "1 0 0", e.counts(dead))
	})
}
