package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/test/testenv"
)

// adviceFollowedElsewhere has the tests that follow advice outside the tables.
var adviceFollowedElsewhere = map[string]string{
	"by storing the offset %d":                "TestStoringAnOffsetSkipsARecordThatHoldsUpItsPartition",
	"make it return client.Dead":              "TestAGroupsFailuresOutlastTheLossOfEachNode",
	"cancel the leased jobs, or withdraw":     "TestARewindBehindALongJobIsReportedAndWithdrawn",
	" with %s":                                "TestARewindBehindALongJobIsReportedAndWithdrawn",
	"rewind %s %s --withdraw":                 "TestARewindBehindALongJobIsReportedAndWithdrawn",
	"for each partition and its start":        "TestAQueueOfLastMessagesIsRewoundByPartition",
	"let the slowest queue catch up":          "TestEndlessEventsStopAtTheCeilingAndLoseNoAttempt",
	"create it again (millrace queues create": "TestTheAdviceForALetterThatStaysWorks",
}

// exemptAdvice has the advice that no test follows, by reason.
var exemptAdvice = map[string][]string{
	"it only asks to wait, or to repeat a request that a fault or load has interrupted": {
		"retry later", "try again", "try again when it has caught up", "try again when that transaction has ended", "cancel it again",
		"repeat it to purge the rest", "repeat it to filter the rest", "repeat it for each of those partitions",
		"repeat the request until it succeeds", "repeat the request when every partition is served",
		"check the present state before you repeat it", "retry when open batches have ended", "publish more slowly",
		"retry when the broker has removed the oldest ones",
	},
	"it names a command that changes nothing, in a state that needs a fault or load": {
		"and cannot read the topic's older messages", "which cannot read or write the log",
		"is stalled: no job has finished since", "these counts may be incomplete",
	},
	"it needs a fault, and names no command": {
		"repair the partition's log", "find out why its dead letter is not stored",
	},
	"it only says to wait":             {"let them be written"},
	"it needs damage in every replica": {"if no replica can read them", "so there is no sound copy"},
	"it needs a gateway, which is another module": {
		"dead letters go to TOPIC.dlq", "Empty the queue with PurgeQueue", "which would lose the delayed messages",
	},
	"it is about transactions":                                   {"only a reader of uncommitted messages", "end that transaction (see", "must join its group and commit"},
	"it states a limit, and names no command, method or setting": {"0 to %d hours", "nest fewer batches", "only the jobs that queues still need remain"},
}

// conflict is the case of settings that exclude each other. Each alternative that the hint names must lead to a queue
// that works. value is for a setting that the hint names without one.
func conflict(advice, settings, value string) adviceCase {
	return adviceCase{advice, func(u *user) {
		u.run("produce t job")
		u.try("queues create t q " + settings)
		for i, alternative := range regexp.MustCompile(`,? or `).Split(u.finds(`; set ([^;\n]+)`), -1) {
			chosen := strings.Split(alternative, " and ")
			if !strings.Contains(alternative, "=") {
				chosen[0] += "=" + value
			}
			for old := range strings.FieldsSeq(settings) {
				if name, _, _ := strings.Cut(old, "="); !strings.Contains(alternative, name) {
					chosen = append(chosen, old)
				}
			}
			queue := fmt.Sprint("q", i)
			u.run("queues create t " + queue + " " + strings.Join(chosen, " "))
			u.receives("t", queue, "job")
		}
	}}
}

var settingAdvice = []adviceCase{
	conflict("set ordered=no or key_in_flight=0", "ordered=yes key_in_flight=2", ""),
	conflict("set ordered=no and key_in_flight=1", "ordered=yes backoff_frees_key=yes", ""),
	conflict("set latest=no or backoff_frees_key=no", "latest=yes key_in_flight=1 backoff_frees_key=yes", ""),
	conflict("set key_in_flight, or", "backoff_frees_key=yes", "1"),
	conflict("set latest=no or inherit_key=no", "latest=yes inherit_key=yes", ""),
	conflict("set latest=yes or quiet=0", "quiet=1s", ""),
	conflict("set key_rate=1/h", "key_rate=1/d", ""),
	{"shorten quiet, or raise ttl", func(u *user) {
		u.run("topics create t ttl=2s")
		u.try("queues create t q latest=yes quiet=2s")
		u.run("queues create t short latest=yes "+u.finds(`shorten (\w+)`)+"=1s", "produce t first -k k")
		u.receives("t", "short", "first")
		u.run("topics set t "+u.finds(`raise (\w+)`)+"=1h", "queues create t q latest=yes quiet=2s", "produce t second -k k")
		u.receives("t", "q", "second")
	}},
	{"set them on the queue that runs the jobs", func(u *user) {
		u.run("produce t old -k k", "queues create t q")
		u.kills("t", "q", 1)
		u.try("queues set t.dlq dead-letters latest=yes")
		u.run("queues set t q latest=yes", "produce t new -k k", "dlq redrive t --yes")
		u.receives("t", "q", "new")
	}},
	{"select letters when you list or redrive them", func(u *user) {
		u.run("produce t job", "queues create t q", "queues create t other")
		u.kills("t", "q", 1)
		u.kills("t", "other", 1)
		u.try("queues set t.dlq dead-letters --match x-subscription=q")
		u.follows("dlq redrive", "TOPIC", "t", "QUEUE", "q --yes")
		u.receives("t", "q", "job")
		u.receives("t", "other")
	}},
	{"create another queue on the topic", func(u *user) {
		u.run("produce t wanted -H type=a", "produce t other -H type=b")
		u.try("queues create t sqs --match type=a")
		u.run("queues create t q --match type=a")
		u.receives("t", "q", "wanted")
	}},
	{"use protocol.NoFilter for none", func(u *user) {
		u.run("produce t job")
		_, err := u.broker.Client().Queue("t", "q", client.Match(""))
		u.fails(err)
		u.acks(u.queue("t", "q", client.Match(protocol.NoFilter)))
	}},
}

// oldAndNewWorker has a queue of revision 1, and workers of revisions 1 and 2 that differ in an option.
func oldAndNewWorker(u *user, older, newer client.QueueOption) (oldWorker, newWorker *client.Queue) {
	oldWorker, newWorker = u.queue("t", "q", older, client.Revision(1)), u.queue("t", "q", newer, client.Revision(2))
	u.ensures(oldWorker)
	return oldWorker, newWorker
}

func (u *user) ensures(q *client.Queue) {
	u.Helper()
	_, err := q.Ensure(u.Context())
	require.NoError(u, err)
}

var existsAdvice = []adviceCase{
	{"omit the setting, or change it with", func(u *user) {
		u.run("produce t a b c d e f g")
		for i, options := range [][]client.QueueOption{
			{client.Visibility(7 * time.Second)},
			{client.RetryBackoff(time.Hour, 2*time.Hour)}, // neither value is valid alone
			{client.Quiet(time.Second), client.Latest()},
			{client.Rate(90, time.Minute), client.RetryJitter(7)},
			{client.DeadLetters("failed"), client.MaxAttempts(2)},
			{client.NoDeadLetters()},
		} {
			name := fmt.Sprint("queue ", i)
			u.run("queues create t '" + name + "'")
			worker := u.queue("t", name, options...)
			u.cannotStart(worker)
			u.acks(u.queue("t", name))
			u.confirms("queues set")
			u.acks(worker)
		}
	}},
	{"ask for the kind that it has", func(u *user) {
		u.run("produce t job", "queues create t q --kind subscriber")
		u.cannotStart(u.queue("t", "q"))
		u.acks(u.queue("t", "q", client.Subscriber()))
	}},
	{"leave match out to accept the queue as it is", func(u *user) {
		u.run("queues create t 'my q'", "produce t other -H type=b", "produce t wanted -H type=a.1")
		u.try("consume t --queue 'my q' --match type=a.*")
		u.confirms("queues set")
		u.receives("t", "my q", "wanted")
	}},
	{"millrace queues set %s %s --match %s", func(u *user) {
		u.run("queues create t q --match type=a", "produce t waiting -H type=a")
		u.try("consume t --queue q --match type=b")
		u.confirms("queues set")
		u.run("produce t new -H type=b")
		u.receives("t", "q", "new")
	}},
	{"a worker does not change its queue", func(u *user) {
		oldWorker, newWorker := oldAndNewWorker(u, client.Match("type=a"), client.Match("type=a,b"))
		u.cannotStart(newWorker)
		u.ensures(newWorker)
		u.ensures(oldWorker)
		u.run("produce t new -H type=b")
		u.acks(newWorker)
	}},
	{"give the worker the revision of its own", func(u *user) {
		oldWorker, newWorker := oldAndNewWorker(u, client.Match("type=a"), client.Match("type=a,b"))
		u.ensures(newWorker)
		u.cannotStart(u.queue("t", "q", client.Match("type=a")))
		require.NotContains(u, u.message, "queues set", "that would undo the newer filter")
		u.run("produce t one two -H type=b")
		u.acks(oldWorker)
		u.acks(u.queue("t", "q"))
	}},
	{"to deliver earlier messages again", func(u *user) {
		u.run("produce t job", "queues create t 'my q' --from end")
		u.try("queues create t 'my q' --from start max_attempts=7")
		u.follows("queues set", "NAME=VALUE", "max_attempts=7")
		u.follows("queues rewind", "POSITION", "start --yes")
		u.run("queues create t 'my q' max_attempts=7 --if-missing")
		u.receives("t", "my q", "job")
	}},
}

func resumesAfter(advice, command string) adviceCase {
	return adviceCase{advice, func(u *user) {
		u.run("produce t job", "queues create t 'my q'", "queues pause t 'my q'")
		u.try(command)
		u.follows("queues resume")
		u.receives("t", "my q", "job")
	}}
}

var queueAdvice = []adviceCase{
	resumesAfter("is paused and delivers nothing until", "consume t --queue 'my q' --idle 1s"),
	resumesAfter("no message is delivered until", "queues show t 'my q'"),
	{"millrace queues show counts the waiting jobs", func(u *user) {
		u.run("produce t a b", "queues create t q")
		u.try("consume t --queue q --count")
		require.Contains(u, u.run("queues show t q -o json"), `"ready":2,`)
		u.run("queues purge t q --yes")
		u.receives("t", "q")
	}},
	{"when an earlier queue of that name was removed", func(u *user) {
		u.run("produce t finished", "consume t --queue 'my q' -n 1")
		testenv.Sleep(settle)
		u.run("queues rm t 'my q' --yes", "produce t new")
		u.try("queues create t 'my q'")
		u.receives("t", "my q", "new")
		u.confirms("queues rewind")
		u.receives("t", "my q", "finished", "new")
		testenv.Sleep(settle)
		u.run("queues rm t 'my q' --yes", "queues create t 'my q' --from start")
		u.receives("t", "my q", "finished", "new")
	}},
	{"requires a queue and has none", func(u *user) {
		u.run("topics create t destination=yes")
		u.try("produce t job")
		u.follows("queues create", "QUEUE", "q")
		u.run("produce t job")
		u.receives("t", "q", "job")
	}},
	{"UNKNOWN_SUBSCRIPTION: %s has no queue", func(u *user) {
		u.run("produce t job", "queues create t other")
		u.try("queues show t 'my q'")
		require.Contains(u, u.follows("queues ls"), "other")
		u.follows("queues create")
		u.receives("t", "my q", "job")
	}},
	{"messages that were already filtered stay out", func(u *user) {
		u.run("queues create t 'my q' --match type=a", "produce t handled -H type=a", "produce t filtered -H type=b")
		u.receives("t", "my q", "handled")
		u.try("queues set t 'my q' --match type=a,b")
		require.Contains(u, u.message, "and the finished jobs again")
		u.confirms("queues rewind")
		u.receives("t", "my q", "handled", "filtered")
	}},
	{"give it one first", func(u *user) {
		u.run("queues create t q", "produce t wanted -H type=a", "produce t other -H type=b")
		u.try("queues set t q --filter-backlog")
		u.run("queues set t q --match type=a --yes")
		u.receives("t", "q", "wanted")
	}},
	{"To replay messages for its workers", func(u *user) {
		u.run("produce t job", "consume t --queue q -n 1")
		u.try("groups seek q t --to start --yes")
		u.follows("queues rewind", "POSITION", "start --yes")
		u.receives("t", "q", "job")
	}},
	{"correct its headers, or create a queue", func(u *user) {
		u.run("topics create t require_match=yes", "queues create t other --match type=a")
		u.try("produce t job -H type=b")
		u.follows("queues create", "QUEUE", "q", "HEADER=VALUE", "type=b")
		u.run("produce t job -H type=b")
		u.receives("t", "q", "job")
	}},
	{"--topic-id takes", func(u *user) {
		u.run("produce t job", "queues create t q")
		u.try("jobs status q t/0@0 --topic-id t")
		id := regexp.MustCompile(`"([0-9a-f]{16})"`).FindStringSubmatch(u.run(u.finds(`that (.*) prints`) + " t"))
		require.Contains(u, u.run("jobs status q t/0@0 --topic-id "+id[1]), "ready")
	}},
	{"to discard them, run", func(u *user) {
		u.run("produce t bad good", "queues create t 'my q' dead_letters=none")
		u.try("jobs dead-letter 'my q' t/0@0")
		u.follows("jobs purge", "ADDRESS", "t/0@0 --yes")
		u.receives("t", "my q", "good")
	}},
	{"schedule is blocked", func(u *user) { blockedSchedules(u, "a") }},
	{"schedules are blocked", func(u *user) { blockedSchedules(u, "a", "b") }},
}

func blockedSchedules(u *user, names ...string) {
	u.run("topics create t max_backlog=1", "queues create t q", "produce t job")
	for _, name := range names {
		u.run("cron set t " + name + " '* * * * *'")
	}
	testenv.Sleep(90 * time.Second)
	u.reads(u.diagnosis("t", "q"))
	require.Equal(u, len(names), strings.Count(u.follows("cron ls"), "blocked"))
}

// fullTopic is the case of a publish that max_backlog refuses until the user does something.
func fullTopic(advice string, prepare []string, remedy func(u *user)) adviceCase {
	return adviceCase{advice, func(u *user) {
		u.run("topics create t max_backlog=2", "produce t a b")
		u.run(prepare...)
		u.try("produce t c")
		require.Contains(u, u.message, "THROTTLED")
		remedy(u)
		require.Contains(u, u.run("produce t c"), "t/0@2")
	}}
}

var backlogAdvice = []adviceCase{
	{"or emit the messages with its ack", func(u *user) {
		u.run("topics create t max_backlog=1", "queues create t q --match "+client.HeaderJobType+"=placed",
			"queues create t mailer --match "+client.HeaderJobType+"=shipped", "produce t placed -H "+client.HeaderJobType+"=placed")
		u.try("produce t shipped")
		u.ends("t", "q", func(ctx context.Context, d *client.Delivery) error { return d.Emit(ctx, typedJob("shipped")) })
		u.receives("t", "mailer", "shipped")
		u.receives("t", "q")
	}},
	fullTopic("start a consumer", nil, func(u *user) { u.run("consume t --queue q -n 2") }),
	fullTopic("add workers", []string{"queues create t q"}, func(u *user) { u.receives("t", "q", "a", "b") }),
	fullTopic("raise its rate or add workers", []string{"queues create t q rate=1/h"}, func(u *user) {
		u.run("queues set t q " + u.finds(`raise its (\w+)`) + "=100/s")
		u.receives("t", "q", "a", "b")
	}),
	{"raise its key_rate", func(u *user) {
		u.run("topics create t max_backlog=3", "queues create t q key_rate=1/m", "produce t -k k a b c")
		u.receives("t", "q", "a")
		u.run("produce t -k k d")
		u.try("produce t -k k e")
		u.run("queues set t q " + u.finds(`raise its (\w+)`) + "=100/s")
		u.receives("t", "q", "b", "c", "d")
	}},
	fullTopic("resume it", []string{"queues create t q", "queues pause t q"}, func(u *user) {
		u.run("queues resume t " + u.finds(`queue (\w+) has`))
		u.receives("t", "q", "a", "b")
	}),
	fullTopic("delete the group if it is unused", []string{"groups seek old t --to start --yes", "consume t --queue q -n 2"}, func(u *user) {
		u.run("groups rm " + u.finds(`group (\w+) has`) + " --yes")
	}),
	fullTopic("nothing was stored; retry later, ", []string{"queues create t q"}, func(u *user) {
		u.run("topics set t " + u.finds(`or raise (\w+)`) + "=3")
	}),
}

// cancelledAndDead has three dead letters: in q a step of a cancelled flow and the job "keep", and in other a cancelled step.
func cancelledAndDead(u *user) {
	u.run("produce t first", "queues create t q", "queues create t other")
	for _, queue := range []string{"q", "other"} {
		u.returns("t", queue, func(d *client.Delivery) error { return d.Then(u.Context(), typedJob("step")) })
		u.kills("t", queue, 1)
		u.run("jobs cancel " + queue + " t/0@0")
	}
	u.run("produce t keep")
	u.kills("t", "q", 1)
}

var letterAdvice = []adviceCase{
	{"a redrive skips %s; to remove", func(u *user) {
		cancelledAndDead(u)
		u.try("dlq ls t --queue q")
		require.Contains(u, u.confirms("dlq drop"), "dropped 1 dead letter")
		u.run("dlq redrive t --yes")
		u.receives("t", "q", "keep")
		require.Contains(u, u.run("dlq ls t --queue other"), "(cancelled)")
	}},
	{"; skipped %s; to remove", func(u *user) {
		cancelledAndDead(u)
		u.try("dlq redrive t --dry-run")
		require.Contains(u, u.confirms("dlq drop"), "dropped 2 dead letters")
		u.run("dlq redrive t --yes")
		u.receives("t", "q", "keep")
	}},
	{"prints what the letter has", func(u *user) {
		u.run("produce t keep", "queues create t q")
		u.kills("t", "q", 1)
		u.run("produce t.dlq remains -H x-origin-topic=t -H x-origin-partition=0 -H x-origin-offset=9 -H x-dead-incomplete=message")
		u.try("dlq redrive t --dry-run")
		exported := u.follows("dlq export")
		require.Contains(u, exported, "remains")
		require.NotContains(u, exported, "keep")
		require.Contains(u, u.confirms("dlq drop"), "dropped 1 dead letter")
		u.run("dlq redrive t --yes")
		u.receives("t", "q", "keep")
	}},
	{"name a topic to redrive it into", func(u *user) {
		u.run("queues create t q", "topics create t.dlq", "queues create t.dlq dead-letters", "produce t.dlq imported")
		u.try("dlq redrive t.dlq --yes")
		u.run("dlq redrive t.dlq --into t --yes")
		u.receives("t", "q", "imported")
	}},
	{"give a queue a filter that matches it", func(u *user) {
		u.run("produce t a b -H type=a", "queues create t q", "queues create archive q --match type=b")
		u.kills("t", "q", 2)
		u.try("dlq redrive t --into archive --yes")
		u.run("dlq redrive t --limit 1 --yes")
		u.receives("t", "q", "a")
		u.run("queues set archive q --match type=a,b", "dlq redrive t --into archive --yes")
		u.receives("archive", "q", "b")
	}},
	{"correct the filter, or drop the letter", func(u *user) {
		u.run("queues create t q --match type=a", "produce t job -H type=a")
		u.kills("t", "q", 1)
		u.run("queues set t q --match type=misspelled --yes")
		u.try("dlq redrive t --yes")
		u.run("queues set t q --match type=a --yes", "dlq redrive t --yes")
		u.receives("t", "q", "job")
	}},
	{"resume it first", func(u *user) {
		u.run("produce t job", "queues create t q")
		u.kills("t", "q", 1)
		u.run("queues pause t.dlq dead-letters")
		u.try("dlq redrive t --yes")
		u.follows("queues resume")
		u.run("dlq redrive t --yes")
		u.receives("t", "q", "job")
	}},
	{"raise it with: millrace queues set", func(u *user) {
		u.run("produce t a b c wanted", "queues create t q")
		u.kills("t", "q", 4)
		u.run("queues set t.dlq dead-letters ordered=yes consumer_in_flight=2")
		u.try("dlq redrive t --contains wanted --yes")
		u.follows("queues set")
		u.run("dlq redrive t --contains wanted --yes")
		u.receives("t", "q", "wanted")
	}},
	{"list the values that it wants", func(u *user) {
		u.run("queues create t all")
		u.reads(talk(u.broker, "", "topics", "set", "t", "require_match=yes").stderr)
		u.run(strings.Replace(u.command("queues set"), "HEADER=VALUE", "type=a", 1))
		u.run("produce t wanted --header type=a")
		require.Contains(u, talk(u.broker, "", "produce", "t", "unwanted", "--header", "type=b").stderr, "NO_DESTINATION")
	}},
	{"millrace dlq ls %s --queue %s", func(u *user) {
		u.run("produce t job", "queues create t 'my q'", "queues create t other")
		u.kills("t", "my q", 1)
		u.kills("t", "other", 1)
		testenv.Sleep(10 * time.Second)
		u.reads(u.diagnosis("t", "my q"))
		listed := u.follows("dlq ls")
		require.Contains(u, listed, "my q")
		require.NotContains(u, listed, "other")
	}},
}

// ending is how a handler ends its job.
type ending func(ctx context.Context, d *client.Delivery) error

// ends lets a worker end the next job of a queue.
func (u *user) ends(topic, queue string, end ending) {
	u.Helper()
	u.returns(topic, queue, func(d *client.Delivery) error { return end(u.Context(), d) })
}

// cannotEnd publishes a job for the queue q of t, whose handler is refused with the advice. The job stays in the queue.
func (u *user) cannotEnd(end ending) {
	u.Helper()
	u.run("produce t first")
	u.fails(u.handles(u.queue("t", "q"), func(d *client.Delivery) error { return end(u.Context(), d) }))
}

func stepIn(topic, value string) client.Message {
	return client.Message{Topic: topic, Value: []byte(value)}
}

func thenIn(queue string, step client.Message) ending {
	return func(ctx context.Context, d *client.Delivery) error { return d.ThenIn(ctx, queue, step) }
}

func batchOf(n int, part, callback client.Message) ending {
	return func(ctx context.Context, d *client.Delivery) error {
		return d.Batch(ctx, slices.Repeat([]client.Message{part}, n), callback)
	}
}

func withResult(result string) ending {
	return func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, result) }
}

// refusedResult is the case of a result that must be replaced.
func refusedResult(advice, refused, replacement string) adviceCase {
	return adviceCase{advice, func(u *user) {
		u.cannotEnd(withResult(refused))
		u.ends("t", "q", withResult(replacement))
		require.Contains(u, u.run("jobs status q t/0@0"), replacement)
	}}
}

var flowAdvice = []adviceCase{
	refusedResult("store it elsewhere", strings.Repeat("x", flow.MaxResult+1), "s3://results/1"),
	{"create the topic and its queue first", func(u *user) {
		next := thenIn("mailer", stepIn("mail", "step"))
		u.cannotEnd(next)
		u.run("topics create mail", "queues create mail mailer")
		u.ends("t", "q", next)
		u.receives("mail", "mailer", "step")
	}},
	{"give another queue a topic of its own", func(u *user) {
		u.run("queues create t mailer --match " + client.HeaderJobType + "=shipped")
		u.cannotEnd(thenIn("mailer", typedJob("shipped")))
		u.run("queues create mail mailer")
		u.ends("t", "q", thenIn("mailer", stepIn("mail", "step")))
		u.receives("mail", "mailer", "step")
	}},
	{"give the queue a filter that lists the events it handles", func(u *user) {
		emit := func(ctx context.Context, d *client.Delivery) error { return d.Emit(ctx, typedJob("shipped")) }
		u.cannotEnd(emit)
		u.ends("t", "q", thenIn("", stepIn("t", "step")))
		u.receives("t", "q", "step")
		placed := client.HeaderJobType + "=placed"
		u.run("queues create t filtered --from end --match "+placed, "produce t placed -H "+placed)
		u.ends("t", "filtered", emit)
		u.receives("t", "filtered")
	}},
	{"continue with a job in the other queue", func(u *user) {
		u.run("queues create images resizer")
		batch := batchOf(2, stepIn("images", "part"), typedJob("callback"))
		u.cannotEnd(batch)
		u.ends("t", "q", thenIn("resizer", stepIn("images", "split")))
		u.ends("images", "resizer", batch)
		u.receives("images", "resizer", "part", "part", "callback")
	}},
	{"keep the callback in this queue", func(u *user) {
		u.run("queues create mail mailer")
		u.cannotEnd(batchOf(1, typedJob("part"), stepIn("mail", "done")))
		u.ends("t", "q", batchOf(1, typedJob("part"), typedJob("callback")))
		u.acks(u.queue("t", "q"))
		u.ends("t", "q", thenIn("mailer", stepIn("mail", "done")))
		u.receives("mail", "mailer", "done")
	}},
	{"let each of those return some of the rest", func(u *user) {
		u.cannotEnd(batchOf(flow.MaxSteps+2, typedJob("part"), typedJob("callback")))
		u.ends("t", "q", batchOf(2, typedJob("half"), typedJob("callback")))
		for range 2 {
			u.ends("t", "q", batchOf(flow.MaxSteps/2+1, typedJob("part"), typedJob("callback")))
		}
		require.Contains(u, u.run("queues show t q -o json"), fmt.Sprintf(`"ready":%d,`, flow.MaxSteps+2))
	}},
	{"the flow goes on", func(u *user) {
		u.run("produce t first")
		for _, step := range []string{"second", "third"} {
			u.ends("t", "my q", thenIn("my q", typedJob(step)))
		}
		u.try("jobs flow 'my q' t/0@0 --steps 2")
		require.Contains(u, u.follows("jobs flow"), "third")
		require.Contains(u, u.run("jobs flow 'my q' t/0@0 "+u.finds(`raise (--\w+)`)+" 3"), "third")
	}},
	{"the flow is at a batch", func(u *user) {
		u.run("produce t first --id order-7")
		u.ends("t", "my q", batchOf(1, typedJob("part"), typedJob("callback")))
		u.try("jobs purge 'my q' t --id order-7 --yes")
		require.Regexp(u, `t/0@1 +my q +part`, u.follows("jobs flow"))
	}},
	{"or end only this part with", func(u *user) {
		u.run("produce t first")
		u.ends("t", "q", batchOf(2, typedJob("part"), typedJob("callback")))
		u.try("jobs purge q t/0@1 --yes")
		u.follows("jobs cancel")
		u.receives("t", "q", "part", "callback")
	}},
	{"millrace jobs flows %s %s", func(u *user) {
		u.run("produce t again")
		handlers{"again": func(ctx context.Context, d *client.Delivery) error {
			time.Sleep(100 * time.Millisecond)
			return d.Then(ctx, typedJob("again"))
		}}.start(u.T, u.broker, "t", "my q")
		testenv.Sleep(10 * time.Second)
		u.reads(u.diagnosis("t", "my q"))
		require.Contains(u, u.message, "may be a loop")
		list := u.command("jobs flows")
		u.run("jobs cancel 'my q' " + regexp.MustCompile(`t/0@\d\d+`).FindString(u.run(list)))
		testenv.Sleep(settle)
		require.Empty(u, u.run(list+" -o json"))
	}},
	{"parts without a key share one fair turn", func(u *user) {
		u.run("queues create t q fair=yes max_in_flight=2 inherit_key=no", "produce t split -k a", "produce t split -k b")
		handlers{
			"split": batchOf(40, typedJob("part"), typedJob("callback")),
			"part":  func(ctx context.Context, _ *client.Delivery) error { return concurrent.Sleep(ctx, time.Second) },
		}.start(u.T, u.broker, "t", "q")
		testenv.Sleep(10 * time.Second)
		u.reads(u.diagnosis("t", "q"))
		u.run("queues set t q " + u.finds(`or set (\S+)`))
		testenv.Sleep(time.Minute)
		u.run("produce t split -k a", "produce t split -k b")
		testenv.Sleep(10 * time.Second)
		progress := regexp.MustCompile(`(?m)^t/0@\d+ .* - +[23]\d `) // each has some 30 parts left
		require.Len(u, progress.FindAllString(u.run("jobs flows q t"), -1), 2, u.run("jobs flows q t"))
	}},
	{"name it by its ID, or cancel all of them", func(u *user) {
		u.run("queues create t q")
		p, err := u.broker.Client().NewProducer(client.ShareTickets(), client.Linger(time.Second))
		require.NoError(u, err)
		delayed := client.Message{Topic: "t", Value: []byte("job"), DeliverAt: time.Now().Add(time.Minute)}
		for range 2 {
			require.NoError(u, p.Async(delayed, nil))
		}
		testenv.Sleep(settle)
		require.NoError(u, p.Close(u.Context()))
		ticket := regexp.MustCompile(`t/0#\d+`).FindString(u.run("delay ls t"))
		u.try("jobs cancel q " + ticket)
		u.follows("delay cancel")
		testenv.Sleep(2 * time.Minute)
		u.receives("t", "q")
	}},
}
