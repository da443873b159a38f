package httpapi_test

import (
	"context"
	"encoding/base64"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// repetitions is answered with a question's text, the given number of times.
var repetitions client.Call[repetition, string]

type repetition struct {
	Text  string
	Times int
}

// answerRepetitions works on the queue q until stop is called.
func answerRepetitions(t *testing.T, c *client.Client) (stop func()) {
	queue, err := c.Queue("t", "q")
	require.NoError(t, err)
	_, err = queue.Ensure(t.Context())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		ended <- queue.Work(ctx, 2, repetitions.Handler(func(_ context.Context, _ *client.Delivery, r repetition) (string, error) {
			if r.Times < 0 {
				return "", errors.New("too few")
			}
			return strings.Repeat(r.Text, r.Times), nil
		}))
	}()
	return func() {
		cancel()
		assert.NoError(t, <-ended)
	}
}

func TestACallerReadsOnlyItsOwnAnswers(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		const question = `{"Text":"ab","Times":1000}`
		app, ctx := s.as("app", password), t.Context()
		s.as("root", password).topic("t", 1)
		defer answerRepetitions(t, s.admin)()
		app.do("POST"+q+"/ask", question).problem(403, "DENIED", "describe")
		require.NoError(t, s.admin.PutRule(ctx, access.Rule{Name: "app", Resource: access.ResourceGroup, Pattern: "q", Rights: access.RightsOf(protocol.RightDescribe)}))

		require.EqualValues(t, strings.Repeat("ab", 1000), app.ok("POST"+q+"/ask", question).body)
		app.do("POST"+q+"/ask", `{"Times":-1}`).problem(424, "CALL_FAILED", "too few")
		native := s.broker.Client(client.User("app", password))
		queue, err := native.Queue("t", "q")
		require.NoError(t, err)
		answer, err := repetitions.Ask(ctx, queue, repetition{"c", 2000})
		require.NoError(t, err)
		require.Equal(t, strings.Repeat("c", 2000), answer)
		_, err = repetitions.Ask(ctx, queue, repetition{Times: -1})
		require.Equal(t, &client.CallError{State: protocol.StateDead, Reason: "too few"}, err)

		// Without the ID of the first call, no request returns its answer.
		other := jobwire.NewCallID(time.Now())
		app.do("GET"+q+"/job?offset=0").problem(403, "DENIED", "read")
		app.do("GET"+q+"/job?partition=0&id="+other).problem(404, "UNKNOWN_JOB", "")
		first := jobwire.Lookups{Queue: jobwire.Queue{Name: "q"}, Search: jobwire.WithDetails, Jobs: []jobwire.Selector{{Offset: 0, ID: other}}}
		var found jobwire.Findings
		require.ErrorIs(t, raw.Of(native).Ask(ctx, protocol.OpJobLookup, "t", &first, &found), protocol.Denied)
		require.NoError(t, raw.Of(s.admin).Ask(ctx, protocol.OpJobLookup, "t", &first, &found))
		read := jobwire.ResultRead{Queue: first.Queue, Index: found.Jobs[0].ResultIndex}
		require.ErrorIs(t, raw.Of(native).Ask(ctx, protocol.OpJobResult, "t", &read, new(jobwire.ResultPage)), protocol.Denied)
		read.CallID = other
		require.ErrorIs(t, raw.Of(native).Ask(ctx, protocol.OpJobResult, "t", &read, new(jobwire.ResultPage)), protocol.UnknownJob)
	})
}

func TestACallerReadsNoResultOfAnotherQueue(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		ctx := t.Context()
		root := s.as("root", password)
		root.topic("t", 1)
		root.ok("POST /v1/topics/t/queues", `{"name":"other"}`)
		defer answerRepetitions(t, s.admin)()
		rule := access.Rule{Name: "app", Resource: access.ResourceGroup, Pattern: "other", Rights: access.RightsOf(protocol.RightDescribe)}
		require.NoError(t, s.admin.PutRule(ctx, rule))

		// Both queues get the call, but only q has a result.
		caller := s.broker.Client(client.User("app", password))
		other, err := caller.Queue("t", "other")
		require.NoError(t, err)
		waiting, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err = repetitions.Ask(waiting, other, repetition{"c", 2000})
		require.Error(t, err)
		read := jobwire.ResultRead{Queue: jobwire.Queue{Name: "q"}}
		for call, err := range s.admin.Read(ctx, "t", client.From(protocol.Start)) {
			require.NoError(t, err)
			id, _ := call.Headers.Get(protocol.IDHeader)
			read.CallID = string(id)
			break
		}
		lookup := jobwire.Lookups{Queue: read.Queue, Search: jobwire.WithDetails, Jobs: []jobwire.Selector{{Offset: 0}}}
		var found jobwire.Findings
		require.NoError(t, raw.Of(s.admin).Ask(ctx, protocol.OpJobLookup, "t", &lookup, &found))
		read.Index = found.Jobs[0].ResultIndex

		require.NoError(t, raw.Of(s.admin).Ask(ctx, protocol.OpJobResult, "t", &read, new(jobwire.ResultPage)))
		require.ErrorIs(t, raw.Of(caller).Ask(ctx, protocol.OpJobResult, "t", &read, new(jobwire.ResultPage)), protocol.Denied)
		read.Name = "other"
		require.ErrorIs(t, raw.Of(caller).Ask(ctx, protocol.OpJobResult, "t", &read, new(jobwire.ResultPage)), protocol.UnknownJob)
	})
}

func TestAFailedCallReachesItsCallerFromAQueueThatNeverSkips(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"ordered":true,"max_attempts":0}}`)
		defer answerRepetitions(t, a.broker.Client())()
		a.do("POST"+q+"/ask?key=k", `{"Times":-1}`).problem(424, "CALL_FAILED", "too few")
		a.do("POST"+q+"/ask?key=k&max_attempts=2", `{"Times":-1}`).problem(424, "CALL_FAILED", "too few")
		a.ok("GET"+q+"/job?offset=0").has("attempts", "1")
		a.ok("GET"+q+"/job?offset=1").has("attempts", "2")
		require.EqualValues(t, "cc", a.ok("POST"+q+"/ask?key=k", `{"Text":"c","Times":2}`).body)
	})
}

func TestACancelledCallDoesNotRun(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		queue, err := a.broker.Client().Queue("t", "q")
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		_, err = queue.Ask(ctx, client.Message{Value: []byte("a")})
		require.ErrorIs(t, err, context.Canceled)
		a.ok("GET"+q+"/job?offset=0").has("state", "cancelled")
	})
}

func TestAskRefusesWhatItCannotKeep(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.do("POST"+q+"/ask", "a").problem(404, "UNKNOWN_TOPIC", "")
		a.with("Idempotency-Key", "k").do("POST"+q+"/ask", "a").problem(400, "BAD_REQUEST", "takes no Idempotency-Key")
		a.do("POST"+q+"/ask?wait=6m", "a").problem(400, "BAD_REQUEST", "wait")
	})
}

func TestBinaryResultsWaitForTheUpgrade(t *testing.T) {
	for _, hold := range []string{"", "0.10.0"} {
		for _, size := range []int{1, protocol.MaxResult + 1} {
			testenv.Run(t, func(t *testing.T) {
				a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.UpgradeHold = hold }}))
				a.fill("t", 1)
				result := base64.StdEncoding.EncodeToString([]byte(strings.Repeat("\xff", size)))
				a.ok("POST"+q+"/settle", a.ok("POST"+q+"/receive").items(0, `"ack","result_base64":"`+result+`"`))
				status := a.ok("GET"+q+"/job?offset=0").has("state", "acked")
				if hold == "" {
					status.has("result_base64", result)
				} else {
					require.Contains(t, status.get("result_error"), "until the upgrade is complete")
				}
			})
		}
	}
}
