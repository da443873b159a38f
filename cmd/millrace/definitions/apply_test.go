package definitions

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// site is a broker or a cluster, with the environment in which commands reach it.
type site struct {
	t      *testing.T
	client *client.Client
	world  cli.World
}

type outcome struct {
	code           cli.ExitCode
	stdout, stderr string
}

func standalone(t *testing.T) *site {
	b := testenv.Start(t)
	return &site{t, b.Client(), cli.World{Env: []string{"MILLRACE_ADDR=" + b.Addr()}, Dialer: b.Dial}}
}

// guarded starts a cluster that requires authentication.
func guarded(t *testing.T) *site {
	c := clustertest.Start(t, clustertest.WithAuth(t))
	env := []string{"MILLRACE_ADDR=" + c.Nodes[0].Addr, "MILLRACE_USER=root", "MILLRACE_PASSWORD_FILE=" + writeFile(t, "secret")}
	return &site{t, c.Client(client.User("root", "secret")), cli.World{Env: env, Dialer: c.Dial}}
}

func writeFile(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

func shopFile(t *testing.T) string {
	text, err := os.ReadFile("testdata/shop.conf")
	require.NoError(t, err)
	return string(text)
}

func (s *site) run(stdin string, args ...string) outcome {
	var stdout, stderr bytes.Buffer
	w := s.world
	w.Stdin, w.Stdout, w.Stderr, w.Now = strings.NewReader(stdin), &stdout, &stderr, time.Now
	code := cli.Run(context.Background(), []cli.Command{Apply, Export}, args, w)
	return outcome{code, stdout.String(), stderr.String()}
}

// apply runs apply with a file's text, and requires an exit code.
func (s *site) apply(want cli.ExitCode, text string, flags ...string) outcome {
	s.t.Helper()
	got := s.run(text, append([]string{"apply", "-f", "-"}, flags...)...)
	require.Equal(s.t, want, got.code, "%s\n%s%s", text, got.stdout, got.stderr)
	return got
}

func (s *site) export(args ...string) string {
	s.t.Helper()
	got := s.run("", append([]string{"export"}, args...)...)
	require.Equal(s.t, cli.ExitOK, got.code, got.stderr)
	return got.stdout
}

func (s *site) plan(text string) *plan {
	s.t.Helper()
	set, err := Read(s.t.Context(), &cli.Call{Quiet: true}, writeFile(s.t, text))
	require.NoError(s.t, err)
	p, err := makePlan(s.t.Context(), set, s.client, Caller{})
	require.NoError(s.t, err)
	return p
}

// awkward are valid names of queues and users that the file's syntax could mistake for something else.
var awkward = []string{"a b", "x # y", "#x", "x;", `"q"`, "it's", "“q”", "a]b", "[a]", `back\slash`, "a=b", "{}", "größe", "everyone", "//"}

// populate creates every kind of object without apply.
func (s *site) populate() {
	t, ctx, cl := s.t, s.t.Context(), s.client
	ok := func(_ any, err error) { t.Helper(); require.NoError(t, err) }
	ok(cl.CreateTopic(ctx, "sales", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, {ID: protocol.SettingRetention, Value: 0},
		{ID: protocol.SettingRetentionBytes, Value: 1<<30 + 1}, {ID: protocol.SettingCleanup, Value: 3}, {ID: protocol.SettingKeyHash, Value: 1},
		{ID: protocol.SettingTTL, Value: 86_400_001}, {ID: protocol.SettingTopicRevision, Value: 1 << 53}}, false))
	ok(cl.CreateSubscription(ctx, "sales", protocol.SubscriptionSpec{Name: "all", Kind: protocol.KindSubscriber, DeadLetter: "failed", Match: "type=a #b,c.*",
		Settings: protocol.SubscriptionSettings{{ID: protocol.SettingRate, Value: 7}, {ID: protocol.SettingMaxAttempts, Value: 0}}}, false))
	for _, schedule := range []client.Cron{
		{Name: "empty", Every: 90 * time.Second, Key: []byte{}, Value: []byte{}},
		{Name: "tombstone", Expression: "@yearly", Key: []byte(" k "), Missed: client.CronMissedSkip, Revision: 3},
		{Name: "json", Expression: "@yearly", Value: []byte(`{"a": "b # c"} # d`)},
		{Name: "binary", Expression: "0 9 1 6 *", Zone: "Asia/Tokyo", Value: []byte("\x00\xff\r\n[topic x]"), Lane: client.LaneOf(1),
			Headers: []client.Header{{Name: "a:b", Value: []byte(" c; d")}, {Name: "e", Value: []byte("1")}, {Name: "e", Value: []byte{}}}},
	} {
		schedule.Topic = "sales"
		ok(cl.PutCron(ctx, schedule))
	}
	ok(cl.PauseCron(ctx, "sales", "empty"))
	require.NoError(t, cl.PauseSubscription(ctx, "sales", "all"))
	ok(cl.CreateTopic(ctx, "sales.dlq", nil, false))
	for _, spec := range []protocol.SubscriptionSpec{
		{Name: "dead-letters", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingRetain, Value: 0}}},
		{Name: "report", DeadLetter: "sales.dlq.dlq"},
		{Name: "named", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingInheritKey, Value: 1}}},
	} {
		ok(cl.CreateSubscription(ctx, "sales.dlq", spec, false))
	}
	_, _, err := cl.SetSchema(ctx, "sales", []byte(`{"description":"a # b ; c","enum":[["topic"],[],1.0]}`), client.SchemaWarn)
	require.NoError(t, err)
	roles := access.RoleProducer | access.RoleReadOnly
	password := "never exported"
	ok(cl.PutUser(ctx, "shop", access.UserChange{New: true, Roles: &roles, Password: &password, Quotas: &access.Quotas{Bytes: 1025, Topics: 2}}))
	read := access.RightsOf(protocol.RightRead)
	rules := []access.Rule{
		{Name: "shop", Pattern: "a*", Rights: read},
		{Name: "shop", Pattern: "a*", Rights: access.KafkaACL | access.KafkaDescribeConfigs | access.ACLRead},
		{Name: "shop", Pattern: "b", Deny: true, Rights: access.KafkaACL | access.ACLRead},
		{Name: "CN=till,O=Shop", Pattern: "a", Rights: read},
		{Name: "shop", Pattern: "a*", Match: access.MatchGlob, Rights: read},
		{Name: "shop", Pattern: "a*", Match: access.MatchPrefix, Rights: read},
		{Name: "shop", Pattern: "a", Match: access.MatchGlob, Rights: read, Host: "10.0.0.0/8"},
		{Subject: access.SubjectRole, Name: "consumer", Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightDescribe)},
		{Subject: access.SubjectEveryone, Deny: true, Match: access.MatchPrefix, Rights: access.RightsOf(protocol.RightDelete)},
	}
	for _, name := range awkward {
		ok(cl.CreateSubscription(ctx, "sales", protocol.SubscriptionSpec{Name: name, DeadLetter: protocol.NoDeadLetter}, false))
		ok(cl.PutUser(ctx, name, access.UserChange{New: true}))
		rules = append(rules, access.Rule{Name: name, Resource: access.ResourceGroup, Pattern: name, Rights: read})
	}
	require.NoError(t, cl.AddRules(ctx, rules...))
}

// contents is what a broker has, read without export.
type contents struct {
	Settings  protocol.TopicSettings
	Queues    []protocol.SubscriptionSpec
	Schedules []client.Cron
	Paused    []bool
	Schema    string
	Users     []access.UserInfo
	Rules     []string
}

func (s *site) contents() (c contents) {
	t, ctx := s.t, s.t.Context()
	info, err := s.client.DescribeTopic(ctx, "sales")
	require.NoError(t, err)
	c.Settings = info.Settings
	for _, topic := range []string{"sales", "sales.dlq"} {
		for q, err := range s.client.Subscriptions(ctx, topic) {
			require.NoError(t, err)
			c.Queues = append(c.Queues, q.Spec)
		}
	}
	for schedule, err := range s.client.Crons(ctx, "sales") {
		require.NoError(t, err)
		c.Schedules = append(c.Schedules, schedule.Cron)
		c.Paused = append(c.Paused, schedule.Paused)
	}
	schema, err := s.client.DescribeSchema(ctx, "sales", 0)
	require.NoError(t, err)
	c.Schema = string(schema.Mode) + string(schema.Document)
	for u, err := range s.client.Users(ctx) {
		require.NoError(t, err)
		c.Users = append(c.Users, access.UserInfo{Name: u.Name, Roles: u.Roles, Quotas: u.Quotas})
	}
	for r, err := range s.client.Rules(ctx) {
		require.NoError(t, err)
		c.Rules = append(c.Rules, r.String())
	}
	slices.Sort(c.Rules)
	return c
}

func TestExportAppliedToAnEmptyClusterHasNoDrift(t *testing.T) {
	var file string
	var want contents
	testenv.Run(t, func(t *testing.T) {
		source := guarded(t)
		source.populate()
		file, want = source.export(), source.contents()
		require.NotContains(t, file, "never exported")
		require.NotContains(t, source.export("sal*"), "[user")
		source.apply(cli.ExitOK, file, "--check", "--strict")
	})
	testenv.Run(t, func(t *testing.T) {
		target := guarded(t)
		target.apply(cli.ExitDrift, file, "--check")
		target.apply(cli.ExitOK, file, "--yes")
		require.Empty(t, target.apply(cli.ExitOK, file, "--check").stdout)
		require.Equal(t, want, target.contents())
		require.Equal(t, file, target.export())
	})
}

func TestAnExportKeepsTheKeyHashOfATopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		source := guarded(t)
		source.apply(cli.ExitOK, "[topic old]\nkey_hash = xxh64\n[topic new]\n")
		require.Contains(t, source.export("old"), "key_hash = xxh64")
		require.Contains(t, source.export("new"), "key_hash = murmur2")
	})
}

func TestOtherSpellingsAreNoChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, file := standalone(t), shopFile(t)
		s.apply(cli.ExitOK, file, "--no-users", "--dry-run")
		require.Empty(t, s.export())
		s.apply(cli.ExitOK, file, "--no-users")
		for _, pair := range [][2]string{
			{"\n", "\r\n"}, {"# The", "\ufeff# The"}, {"\n", "  \n\t"}, {" = ", "="}, {"30d", "'720h' ; a month"}, {"retention", "Retention"},
			{"[topic sales]", `[ Topic "sales" ] # orders`}, {"order.refunded,order.cancelled", "order.cancelled,order.refunded"},
			{"100/m", "6000/h"}, {"0 2 * * *", "00 02 * * *"}, {"max_attempts", "max-attempts"},
			{`"type": "object",`, `"required": ["id"], "type": "object",`},
		} {
			require.Contains(t, file, pair[0])
			variant := strings.ReplaceAll(file, pair[0], pair[1])
			if strings.Contains(pair[1], "required") {
				variant = strings.Replace(variant, ",\n  \"required\": [\"id\"]\n", "\n", 1)
			}
			s.apply(cli.ExitOK, variant, "--no-users", "--check")
		}
		// A rate that the broker cannot store exactly converges too.
		rounded := "[queue sales refunds]\nrate = 1/7h"
		require.Contains(t, s.apply(cli.ExitOK, rounded).stderr, "rounded down to 3/d")
		s.apply(cli.ExitOK, rounded, "--check")
	})
}

func TestMistakesNameTheirLines(t *testing.T) {
	for text, want := range map[string]string{
		"retention = 1d":                        `:1 .*section first`,
		"":                                      `:1 .*declares nothing`,
		"[topik a]":                             `:1 .*did you mean topic`,
		"[queue a]":                             `:1 .*\[queue TOPIC NAME\]`,
		"[topic a]\n[topic a]":                  `:2 .*declared twice`,
		"[topic a]\nretension = 1d\nttl = soon": `(?s):2 .*did you mean retention.*:3 .*ttl`,
		"[topic a]\nttl = 1d\nttl = 2d":         `:3 .*set twice`,
		"[queue a b]\nmatch =":                  `:2 `,
		"[schema a]\ndocument = {\n\"a\" 1}\n[topic _]x":            `(?s):2 .*line 2 of the document`,
		"[schedule a b]\n\ncron = 61 * * * *":                       `:3 .*61`,
		"[schedule a b]\ncron = @daily\nheader = x-timeout-ms: 30s": `:3 .*whole number`,
		"[user a]\npassword = hunter2":                              `:2 .*do not belong`,
		"[user a]\nallow = read topic:a topic:b":                    `:2 .*one resource`,
		"[role chief]":                                              `:1 .*chief`,
	} {
		got := (&site{t: t}).apply(cli.ExitConfig, text)
		require.Regexp(t, want, got.stderr)
		require.NotContains(t, got.stderr, "hunter2")
	}
}

func TestNothingChangesUnlessTheWholePlanCanRun(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\npartitions = 2\nreplicas = 3\nrevision = 5\n[queue a q]\nrevision = 5\n[schedule a s]\ncron = @yearly\nrevision = 5")
		before := s.export()
		for text, want := range map[string]string{
			"[topic a]\npartitions = 1":                    ":3: topic a: .*cannot be lowered",
			"[topic a]\nrevision = 4":                      ":3: .*revision 5 is in force",
			"[queue a q]\nrevision = 4":                    ":3: .*revision 5 is in force",
			"[schedule a s]\ncron = @yearly\nrevision = 4": ":4: .*revision 5 is in force",
			"[queue missing q]":                            ":2: .*does not exist",
			"[queue a q]\nquiet = 1s":                      ":2: .*quiet needs latest",
		} {
			require.Regexp(t, want, s.apply(cli.ExitRuntime, "[topic new]\n"+text, "--yes").stderr)
			s.apply(cli.ExitDrift, text, "--check")
		}
		for _, text := range []string{
			"[topic a]\nretention = 1d", "[topic a]\nttl = 1d", "[topic a]\ncleanup = compact", "[topic a]\nkey_hash = crc32", "[topic a]\npartitions = 3",
			"[topic a]\ndurability = written", "[topic a]\nreplicas = 1", "[queue a q]\nmatch = a=b", "[schema a]\ndocument = {}",
		} {
			require.Contains(t, s.apply(cli.ExitRuntime, "[topic new]\n"+text).stderr, "add --yes")
		}
		require.Equal(t, before, s.export())
	})
}

func TestUpdatesKeepMessagesPausesAndUnnamedSettings(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, ctx := standalone(t), t.Context()
		s.apply(cli.ExitOK, shopFile(t)+"[queue sales other]", "--no-users")
		old, err := s.client.DescribeTopic(ctx, "sales")
		require.NoError(t, err)
		_, err = s.client.PauseCron(ctx, "sales", "nightly")
		require.NoError(t, err)
		want := strings.NewReplacer("30d", "1d", "partitions = 4", "partitions = 5", "order.refunded,order.cancelled", "x", "0 2 *", "0 3 *").Replace(s.export())

		got := s.apply(cli.ExitOK, "[topic sales]\nretention = 1d\npartitions = 5\n[queue sales refunds]\nmatch = type=x\n[schedule sales nightly]\ncron = 0 3 * * *", "--yes")
		require.Contains(t, got.stderr, "max_attempts = 10 is not in the file, and stays")
		require.Contains(t, got.stderr, "queue other is not in the file, and stays")
		require.Equal(t, want, s.export())
		now, err := s.client.DescribeTopic(ctx, "sales")
		require.NoError(t, err)
		require.Equal(t, old.ID, now.ID)
		schedule, err := s.client.DescribeCron(ctx, "sales", "nightly", 0)
		require.NoError(t, err)
		require.True(t, schedule.Paused)
	})
}

func TestChangesAfterThePlanAreReported(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, ctx := standalone(t), t.Context()
		s.apply(cli.ExitOK, "[topic a]\n[queue a q]")
		overtaken := s.plan("[topic a]\nretention = 9d\nrevision = 1")
		s.apply(cli.ExitOK, "[topic a]\nrevision = 2")
		require.NoError(t, overtaken.run(ctx))
		require.ErrorContains(t, overtaken.readBack(ctx), "revision 2 is in force")

		ofQueue := s.plan("[queue a q]\nmax_attempts = 1")
		require.NoError(t, s.client.DeleteSubscription(ctx, "a", "q"))
		s.apply(cli.ExitOK, "[queue a q]")
		require.ErrorContains(t, ofQueue.run(ctx), "created again")

		ofTopic := s.plan("[topic b]\n[topic a]\nretention = 1s")
		require.NoError(t, s.client.DeleteTopic(ctx, "a"))
		s.apply(cli.ExitOK, "[topic a]")
		require.Regexp(t, "(?s)created again.*first 1 of 2 changes", ofTopic.run(ctx))
		require.NotContains(t, s.export(), "retention")
	})
}

func TestRightsAreExactAndChangeInASafeOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, ctx := guarded(t), t.Context()
		s.apply(cli.ExitOK, "[user app]\nquota_topics = 3\nallow = read, write topic:a\ndeny = read topic:b")
		password := "kept"
		_, err := s.client.PutUser(ctx, "app", access.UserChange{Password: &password})
		require.NoError(t, err)
		acl, err := access.ParseRights("kafka:read")
		require.NoError(t, err)
		require.NoError(t, s.client.AddRules(ctx, access.Rule{Name: "app", Pattern: "a", Rights: acl}))

		next := "[user app]\nroles = consumer\nallow = read topic:a\nallow = write topic:*\ndeny = write topic:c"
		require.Regexp(t, `(?s)removing deny = read topic:b restores the access.*restore denied access`, s.apply(cli.ExitRuntime, next).stderr)
		got := s.apply(cli.ExitOK, next, "--yes", "-o", "csv")
		require.Regexp(t, `(?s)deny,,write topic:c.*allow,,write topic:\*.*roles.*allow,write topic:a,.*deny,read topic:b,`, got.stdout)
		require.Contains(t, got.stderr, "Kafka ACL")
		require.Contains(t, s.export(), "[user app]\nroles = consumer\nquota_topics = 3\nallow = kafka:read topic:a\n"+
			"allow = read topic:a\nallow = write topic:*\ndeny = write topic:c\n")
		require.Contains(t, s.apply(cli.ExitRuntime, "[user root]", "--yes").stderr, "who runs it")

		// The password still works, and a plan that may not read something fails.
		asApp := []string{"--user", "app", "--password-file", writeFile(t, password), "--check"}
		s.apply(cli.ExitDrift, "[topic a]", asApp...)
		require.Contains(t, s.apply(cli.ExitRuntime, next, asApp...).stderr, "DENIED")

		token, _, err := s.client.NewToken(ctx, "root", time.Time{})
		require.NoError(t, err)
		require.Contains(t, s.apply(cli.ExitRuntime, "[user root]", "--yes", "--token-file", writeFile(t, " "+token+"\r\n")).stderr, "who runs it")
	})
}

func TestStrictCheckFindsWhatWasAddedByHand(t *testing.T) {
	const file = "[topic a]\n[queue a q]\n[user root]\nroles = admin\n"
	testenv.Run(t, func(t *testing.T) {
		s := guarded(t)
		s.apply(cli.ExitDrift, file, "--strict")
		require.NotContains(t, s.export(), "[topic", "--strict changes nothing")
		s.apply(cli.ExitOK, file+"[everyone]\ndeny = write certificate:stolen", "--yes")
		for _, step := range []struct{ byHand, note string }{
			{"[topic a]\nttl = 1h", "topic a: ttl = 1h"},
			{"[queue a q]\nmatch = type=x", "queue a q: match = type=x"},
			{"[queue a other]", "topic a: queue other"},
			{"[schema a]\ndocument = {}", "topic a: its schema"},
			{"[user eve]\nroles = admin", "user eve (roles: admin)"},
			{"[role consumer]\nallow = write topic:a", "role consumer: allow = write topic:a"},
		} {
			exported := s.export()
			s.apply(cli.ExitOK, exported, "--strict")
			s.apply(cli.ExitOK, step.byHand, "--yes")
			require.Contains(t, s.apply(cli.ExitOK, exported, "--check").stderr, step.note+" is not in the file")
			require.Contains(t, s.apply(cli.ExitDrift, exported, "--check", "--strict").stderr, "has 1 definition that")
		}
		require.NotContains(t, s.apply(cli.ExitDrift, file, "--strict").stderr, "stolen", "a revocation is no drift")
	})
}

func TestStrictCheckIgnoresTheDefaultsOfTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		const file = "[topic a]"
		s.apply(cli.ExitOK, file)
		require.NotContains(t, s.apply(cli.ExitOK, file, "--strict").stderr, "key_hash")

		s.apply(cli.ExitOK, "[topic a]\nkey_hash = crc32", "--yes")
		require.Contains(t, s.apply(cli.ExitDrift, file, "--strict").stderr, "key_hash = crc32 is not in the file")
	})
}

func TestRevocationsStay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := guarded(t)
		const revoking = "[user app]\nroles = none\ndeny = write certificate:a\n\n"
		const everyone = "[everyone]\ndeny = write certificate:stolen\ndeny = write certificate:test-*\n"
		s.apply(cli.ExitOK, revoking+everyone+"deny = write certificate:*", "--yes") // the last rule revokes nothing

		const without = "[user app]\n[everyone]"
		require.Contains(t, s.apply(cli.ExitOK, without, "--yes").stderr, "revocation deny = write certificate:stolen is not in the file")
		exported := s.export()
		require.Contains(t, exported, revoking)
		require.Contains(t, exported, everyone)
		require.NotContains(t, exported, "certificate:*")
		s.apply(cli.ExitOK, without, "--check")
	})
}

func TestDevAppliesTheFileBeforeItIsReady(t *testing.T) {
	system.Test(t)
	dev := system.Dev(t, "--apply", "testdata/shop.conf")
	s := &site{t: t, world: cli.World{Env: []string{"MILLRACE_ADDR=" + dev.Ports.Clients()}}}
	s.apply(cli.ExitOK, shopFile(t), "--check", "--no-users")
}

func TestDevClusterAppliesTheFileAsItsFirstAdmin(t *testing.T) {
	system.Test(t)
	password := writeFile(t, "s3cret\n")
	dev := system.Dev(t, "--nodes", "3", "--auth", "on", "--cluster.admin_password_file", password, "--apply", "testdata/shop.conf")
	s := &site{t: t, world: cli.World{Env: []string{"MILLRACE_ADDR=" + dev.Ports.Clients()}}}
	s.apply(cli.ExitOK, shopFile(t), "--check", "--user", "admin", "--password-file", password)
}
