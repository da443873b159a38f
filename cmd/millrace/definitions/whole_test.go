package definitions

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

// repeated returns the format once for each number below n.
func repeated(n int, format string) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format+"\n", i)
	}
	return text.String()
}

// refuses requires that a dry run finds a refusal, and that apply then changes nothing.
func (s *site) refuses(text, want string) {
	s.t.Helper()
	text = "[topic first]\n" + text
	for _, flag := range []string{"--dry-run", "--yes"} {
		got := s.run(text, "apply", "-f", "-", flag)
		require.NotEqual(s.t, cli.ExitOK, got.code, "%.200s", text)
		require.Regexp(s.t, want, got.stderr)
	}
	_, err := s.client.DescribeTopic(s.t.Context(), "first")
	require.ErrorIs(s.t, err, protocol.UnknownTopic)
}

func TestAPlanFindsWhatTheBrokerWouldRefuse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := watched(t, 1, func(o *broker.Options) { o.Topics, o.StateBytes = 8, 8<<20 })
		s.apply(cli.ExitOK, "[topic a]\n[queue a q]\nlatest = yes\nquiet = 1m")
		s.apply(cli.ExitOK, "[schema a]\ndocument = {\"type\": \"object\"}", "--yes")
		removal := &cronwire.Declaration{Spec: cronwire.Spec{Name: "gone"}, Revision: 7, Remove: true}
		require.NoError(t, raw.Of(s.client).Ask(t.Context(), protocol.OpCronDeclare, "a", removal, nil))
		const schedule = "[schedule first s]\ncron = @daily\n"
		for _, c := range [][2]string{
			{"[topic a]\nttl = 10s", ":3: .*messages would expire first"},
			{"[topic a]\ndurability = none", ":3: .*enforced schema needs"},
			{"[schedule a s]\ncron = @daily\nvalue = 1", ":4: .*violates"},
			{"[schedule a gone]\ncron = @daily\nvalue = {}\nrevision = 6", "revision 7 is in force"},
			{schedule + "header = " + strings.Repeat("h", 256) + ": x", "header name"},
			{schedule + "header = x: " + strings.Repeat("h", 1<<14), "message of a schedule"},
			{schedule + "header = x-cron-name: x", "set by the broker"},
			{"max_message_bytes = 1KiB\n" + schedule + "key = " + strings.Repeat("k", 1000), "max_message_bytes"},
			{"[queue first q]\ndead_letters = first", "same topic"},
			{"[queue first q]\nstart = 5", "offset 5"},
			{"[queue a new]\nstart = 5", "offset 5"},
			{"[topic __group_configs]", "reserved"},
			{repeated(7, "[topic t%d]"), ":8: topic t6: .*limits.topics"},
			{repeated(3, "[topic t%d]\npartitions = 250"), "topic t2: .*memory budget"},
			{"partitions = 100\n" + repeated(30, "[queue first q%d]"), "memory budget"},
			{repeated(settingrules.MaxQueues, "[queue a q%d]"), "queues of topic a"},
		} {
			s.refuses(c[0], c[1])
		}
	})
}

func TestAPlanCountsUsersRulesAndTheSchemasOfACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := watched(t, 1, nil)
		s.refuses(repeated(access.MaxUsers, "[user u%d]"), "users: 10001 exceeds")
		s.refuses(repeated(access.MaxRules+1, "[principal u%d]\nallow = read topic:a"), "rules: 50001 exceeds")

		section := "[topic t%[1]d]\n[schema t%[1]d]\ndocument = {\"description\": \"" +
			strings.Repeat("d", schemawire.MaxBytes-100) + "\"}"
		tooMany := schemawire.MaxClusterBytes/(schemawire.MaxBytes-100) + 1
		watched(t, 3, nil).refuses(repeated(tooMany, section), "cluster's schemas")
	})
}

func TestAPlanAsksEveryLeaderWhetherKeysMayMove(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := watched(t, 3, nil)
		s.apply(cli.ExitOK, "[topic a]\nttl = 1h\n[queue a q]\nlatest = yes\nquiet = 1m")
		s.cluster.Transfer("a", 0, s.cluster.Nodes[1])
		producer, err := s.client.NewProducer()
		require.NoError(t, err)
		_, err = producer.Send(t.Context(), client.Message{Topic: "a", Key: []byte("k"), Value: []byte("v")})
		require.NoError(t, err)
		require.NoError(t, producer.Close(t.Context()))
		s.refuses("[topic a]\npartitions = 2\nttl = 10s\n[queue a q]\nquiet = 5s", "unfinished jobs")
	})
}

func TestALoweredLimitOnPartitionsAllowsOtherChanges(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := watched(t, 1, nil)
		s.apply(cli.ExitOK, "[topic a]\npartitions = 4")
		s.cluster.Nodes[0].Broker.Reconfigure(broker.Live{Partitions: 2})
		s.apply(cli.ExitOK, "[topic a]\npartitions = 4\nretention = 30d")
	})
}

func TestADeferredChangeIsJudgedAfterTheFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\nmax_backlog = 1000")
		s.apply(cli.ExitOK, "[topic a]\nmax_backlog = 0\ndurability = none\npartitions = 2", "--yes")
	})
}

func TestAKafkaACLThatAllowsMorePartitionsPassesThePlan(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		root := watched(t, 1, nil)
		caller := root.addUser("caller", 0)
		root.apply(cli.ExitOK, "[topic a]\n[user caller]\nallow = describe topic:a\nallow = kafka:alter topic:a")
		caller.apply(cli.ExitOK, "[topic a]\npartitions = 2", "--yes")
	})
}

func TestAPlanChecksQueuesThatTheCallerCannotSee(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		root := watched(t, 1, nil)
		caller := root.addUser("caller", 0)
		root.apply(cli.ExitOK, "[topic a]\n[queue a q]\nlatest = yes\nquiet = 1m\n[user caller]\nallow = all topic:*")
		caller.refuses("[topic a]\nttl = 10s", "messages would expire first")
		caller.apply(cli.ExitOK, "[topic a]\nttl = 1h", "--yes")
	})
}

func TestARehearsalShowsTotalsOnlyToThoseWhoMayDescribeTheCluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		root := watched(t, 3, nil)
		caller := root.addUser("caller", 0)
		root.apply(cli.ExitOK, "[topic a]\n[user caller]\nallow = all topic:*\nallow = all group:*")
		const huge = 1 << 30
		for op, growth := range map[protocol.Opcode]rpc.Growth{
			protocol.OpTopicCreate: {Topics: huge}, protocol.OpTopicAlter: {Partitions: huge},
			protocol.OpSubscriptionCreate: {Queues: huge}, protocol.OpSchemaPut: {SchemaBytes: huge},
		} {
			m := &rpc.Rehearsal{Request: rpc.Preflight{Opcode: op}, Total: growth, InTopic: growth}
			if op == protocol.OpSubscriptionCreate {
				m.Request = *rpc.PreflightOf(op, 0, &protocol.SubscriptionSpec{Name: "q"})
			}
			refusalOf := func(s *site) *protocol.Error {
				err := raw.Of(s.client).Ask(t.Context(), protocol.OpRehearse, "a", m, nil)
				require.ErrorIs(t, err, protocol.Quota, op)
				return protocol.AsError(err)
			}
			require.NotZero(t, refusalOf(root.site).Limit, op)
			hidden := refusalOf(caller)
			require.Zero(t, hidden.Actual+hidden.Limit, op)
			require.Contains(t, hidden.Detail, hidden.Setting)
		}
	})
}

func TestACompactedTopicMatchesItsExport(t *testing.T) {
	for limits, inCopy := range map[string]string{
		"retention = 0": "retention = 0", "retention = 30d\nretention_bytes = 1GiB": "retention = 7d",
		"retention = 1d\nrevision = 1": "retention = 7d",
	} {
		testenv.Run(t, func(t *testing.T) {
			source, duplicate := standalone(t), standalone(t)
			source.apply(cli.ExitOK, "[topic a]\n"+limits)
			compact := protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}}
			_, err := source.client.AlterTopic(t.Context(), "a", compact)
			require.NoError(t, err)
			source.apply(cli.ExitOK, source.export(), "--strict")

			duplicate.apply(cli.ExitOK, source.export())
			got := duplicate.apply(cli.ExitRuntime, "[topic a]\ncleanup = compact,delete")
			require.Contains(t, got.stderr, "deletion begins, with "+inCopy)
		})
	}
}

func TestTheCallerMayGainAllowRules(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		root := watched(t, 1, nil)
		const file = "[user root]\nroles = admin\nallow = kafka:read topic:a\n"
		root.apply(cli.ExitOK, file)
		root.refuses(file+"deny = read topic:b", "who runs it")
	})
}

func TestAnAdminRemains(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		root := watched(t, 1, nil)
		root.addUser("next", 0)
		byRule := root.addUser("ops", access.RoleProducer)
		root.apply(cli.ExitOK, "[role producer]\nallow = admin cluster")

		byRule.refuses("[user root]\nroles = none", "no admin with a password")
		byRule.refuses("[role producer]", "who runs it")
		byRule.refuses("[everyone]\ndeny = write topic:first\n[schedule first s]\ncron = @daily\n"+
			"[role producer]\nallow = admin cluster\nallow = read topic:*", "takes the rights")
		byRule.apply(cli.ExitOK, "[user root]\nroles = none\n[user next]\nroles = admin", "--yes")
	})
}

func TestACheckNeedsNoRightToChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		reader := watched(t, 1, nil).addUser("reader", access.RoleReadOnly)
		require.NotContains(t, reader.apply(cli.ExitDrift, "[topic a]", "--check").stderr, "create")
		require.Contains(t, reader.apply(cli.ExitRuntime, "[topic a]", "--dry-run").stderr, "create")
	})
}

func TestAScheduleThatIsCreatedPausedNeverFires(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := watched(t, 1, nil)
		for requests, isDone := 0, false; !isDone; requests++ {
			topic := fmt.Sprint("t", requests)
			file := fmt.Sprintf("[topic %s]\n[schedule %[1]s s]\ncron = @every 1s\npaused = yes", topic)
			_, got := s.applyUntil(requests, file)
			isDone = got.code == cli.ExitOK
			testenv.Sleep(2 * time.Second)
			s.apply(cli.ExitOK, file)
			testenv.Sleep(2 * time.Second)
			schedule, err := s.client.DescribeCron(t.Context(), topic, "s", 0)
			require.NoError(t, err)
			require.Zero(t, schedule.Fired, "interrupted after %d requests", requests)
		}
	})
}

func TestANamedDefaultThatMeansMoreIsAChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\n[queue a q]\nordered = yes")
		s.apply(cli.ExitOK, "[queue a q]\ninherit_key = yes")
		require.Contains(t, s.export(), "inherit_key = yes")
	})
}

func TestEndingAGuaranteeNeedsYes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\nrequire_match = yes\n[queue a q]\nordered = yes\n[queue a r]\nkey_in_flight = 1")
		for _, text := range []string{
			"[queue a q]\nordered = no", "[queue a r]\nbackoff_frees_key = yes",
			"[topic a]\nid_window = 0", "[topic a]\nrequire_match = no",
		} {
			require.Contains(t, s.apply(cli.ExitRuntime, text).stderr, "add --yes")
		}
	})
}

func TestRulesOfManyUsersTakeFewRequests(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		file := repeated(100, "[user u%[1]d]\nallow = read topic:a%[1]d\nallow = write topic:b%[1]d")
		p := watched(t, 1, nil).plan(file)
		require.Len(t, p.steps, 100+1)
	})
}

func TestAWrongFileGetsAShortAnswer(t *testing.T) {
	got := (&site{t: t}).apply(cli.ExitConfig, repeated(10*maxProblems, "%d,ann,2.50"))
	require.Equal(t, maxProblems, strings.Count(got.stderr, "expected a section"))
}
