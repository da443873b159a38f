package main

import (
	"iter"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Advice concerns queues, filters or flows if it is in one of these files, or names one of these commands.
var (
	queueFiles = regexp.MustCompile(`^(` + strings.Join([]string{
		`broker/(cluster_node_)?(subscription|filter|own_events)`,
		`client/(emit|filter|flow|internal/redrive/|job[^t]|jobtrack/cancelled|queue|redrive|rewind|subscription_admin)`,
		`cmd/millrace/(consume/queue|queues/(dead|job|queue)|verb/matchflag)`,
		`api/httpapi/filters`,
		`broker/diagnosis/activity/`,
		`broker/partition/(backlog|filter|flows/|operator|rewind)`,
		`protocol/(flow/|jobwire/(backfill|delayed_job)|settingrules/(queue|filter|start|revision))`,
	}, "|") + `)`)
	queueCommands = regexp.MustCompile(`millrace (dlq|jobs|queues) `)
)

// adviceCase causes a situation, does what the message says, and checks that the user gets what they wanted.
type adviceCase struct {
	advice string // a part of its text in the source, which no other advice has
	run    func(u *user)
}

func allAdviceCases() []adviceCase {
	return slices.Concat(settingAdvice, existsAdvice, queueAdvice, backlogAdvice, letterAdvice, flowAdvice, holdAdvice,
		groupAdvice)
}

func TestFollowingAdviceGivesTheUserWhatTheyWanted(t *testing.T) {
	for _, c := range allAdviceCases() {
		t.Run(c.advice, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				u := &user{T: t, broker: testenv.Start(t), advice: c.advice}
				c.run(u)
				require.NotEmpty(t, u.message, "the case has not seen its advice")
			})
		})
	}
}

func TestAllAdviceAboutQueuesIsFollowedOrExempt(t *testing.T) {
	files := map[string]string{} // by text
	for _, s := range sourceOfProduct(t).texts {
		if s.isAdvice() && (queueFiles.MatchString(s.file) || queueCommands.MatchString(s.text)) {
			files[s.text] = s.file
		}
	}
	open := maps.Clone(files)
	claim := func(parts iter.Seq[string]) (claimed int) {
		before := len(open)
		for part := range parts {
			texts := slices.DeleteFunc(slices.Collect(maps.Keys(files)), func(text string) bool { return !strings.Contains(text, part) })
			if _, isWhole := files[part]; isWhole {
				texts = []string{part}
			}
			if assert.Len(t, texts, 1, "%q must be a part of exactly one piece of advice", part) {
				delete(open, texts[0])
			}
		}
		return before - len(open)
	}
	var inCases []string
	for _, c := range allAdviceCases() {
		inCases = append(inCases, c.advice)
	}
	followed := claim(slices.Values(inCases)) + claim(maps.Keys(adviceFollowedElsewhere))
	exempt := claim(slices.Values(slices.Concat(slices.Collect(maps.Values(exemptAdvice))...)))
	t.Logf("of %d pieces of advice, %d are followed and %d are exempt", len(files), followed, exempt)
	for text, file := range open {
		t.Errorf("%s: add a case that follows %q to advice_cases_test.go, or an exemption", file, text)
	}
	for advice, test := range adviceFollowedElsewhere {
		assert.True(t, sourceOfProduct(t).tests[test], "%s, which follows %q, does not exist", test, advice)
	}
}

// user works with a broker through the command line, and through the Go client where there is no command.
type user struct {
	*testing.T
	broker  *brokertest.Broker
	advice  string
	message string // the last one that had the advice
}

var quotedWord = regexp.MustCompile(`(?:'[^']*'|[^\s'])+`)

// splitLine splits a command line as a shell does.
func splitLine(line string) (words []string) {
	for _, word := range quotedWord.FindAllString(line, -1) {
		words = append(words, strings.ReplaceAll(word, "'", ""))
	}
	return words
}

// run runs commands that succeed, and returns the output of the last.
func (u *user) run(lines ...string) (stdout string) {
	u.Helper()
	for _, line := range lines {
		stdout = must(u.T, u.broker, "", splitLine(line)...)
	}
	return stdout
}

// try runs a command that prints the advice.
func (u *user) try(line string) {
	u.Helper()
	got := talk(u.broker, "", splitLine(line)...)
	u.reads(got.stdout + got.stderr)
}

// fails takes an error that has the advice.
func (u *user) fails(err error) {
	u.Helper()
	require.Error(u, err)
	u.reads(err.Error())
}

var formatVerb = regexp.MustCompile(`%(\[\d\])?[a-z]`)

func (u *user) reads(message string) {
	u.Helper()
	for _, fixed := range formatVerb.Split(u.advice, -1) {
		require.Contains(u, message, fixed)
	}
	u.message = message
}

// finds returns the first group of a pattern in the message.
func (u *user) finds(pattern string) string {
	u.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(u.message)
	require.NotNil(u, found, "%s in %s", pattern, u.message)
	return found[1]
}

// command returns the command line in the message that begins with a name.
func (u *user) command(name string) string {
	u.Helper()
	return u.finds(`millrace (` + name + `(?:'[^']*'|[^'])*?)(?:[;)\n]|, |\.?$| (?:lists|creates|prints|removes) )`)
}

// follows runs that command. The pairs replace its placeholders.
func (u *user) follows(name string, pairs ...string) string {
	u.Helper()
	return u.run(strings.NewReplacer(pairs...).Replace(u.command(name)))
}

// confirms is follows for a command that asks first.
func (u *user) confirms(name string) string {
	u.Helper()
	return u.run(u.command(name) + " --yes")
}

// receives works a queue until it is empty, and requires that it delivers exactly some values.
func (u *user) receives(topic, queue string, values ...string) {
	u.Helper()
	got := must(u.T, u.broker, "", "consume", topic, "--queue", queue, "--no-create", "--idle", "3s")
	require.ElementsMatch(u, values, strings.Fields(got))
}

func (u *user) diagnosis(topic, queue string) string {
	u.Helper()
	shown := must(u.T, u.broker, "", "queues", "show", topic, queue, "-o", "json")
	found := regexp.MustCompile(`"diagnosis":("(?:[^"\\]|\\.)*")`).FindStringSubmatch(shown)
	require.NotNil(u, found, shown)
	text, err := strconv.Unquote(found[1])
	require.NoError(u, err)
	return text
}

func (u *user) queue(topic, name string, options ...client.QueueOption) *client.Queue {
	u.Helper()
	q, err := u.broker.Client().Queue(topic, name, options...)
	require.NoError(u, err)
	return q
}

// handles starts a worker, calls a handler with its first job, and stops it.
func (u *user) handles(q *client.Queue, handle func(d *client.Delivery) error) error {
	for d, err := range q.Deliveries(u.Context()) {
		if err != nil {
			return err
		}
		return handle(d)
	}
	return u.Context().Err()
}

// acks is handles for a worker that must start and finish a job.
func (u *user) acks(q *client.Queue) {
	u.Helper()
	require.NoError(u, u.handles(q, func(d *client.Delivery) error { return d.Ack(u.Context()) }))
}

// cannotStart starts a worker that is refused with the advice.
func (u *user) cannotStart(q *client.Queue) {
	u.Helper()
	u.fails(u.handles(q, func(*client.Delivery) error { return nil }))
}

// returns handles the next job of a queue, and requires that the handler succeeds.
func (u *user) returns(topic, queue string, handle func(d *client.Delivery) error) {
	u.Helper()
	require.NoError(u, u.handles(u.queue(topic, queue, client.Prefetch(1)), handle))
}

// kills makes dead letters of the next jobs of a queue.
func (u *user) kills(topic, queue string, jobs int) {
	u.Helper()
	for range jobs {
		u.returns(topic, queue, func(d *client.Delivery) error { return d.Dead(u.Context(), "broken") })
	}
	testenv.Sleep(settle)
}
