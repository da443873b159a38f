package nc

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Each run sends a different sample of the cases to a real broker. millrace nc malform sends all of them.
func TestBrokerRefusesMalformedFrames(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	seed := soak.Seed(t)
	seen := map[string]bool{}
	r, err := RunMalformed(context.Background(), MalformOptions{Addr: b.Addr(), Patience: 30 * time.Second, Every: 12, Seed: seed, Report: func(c MalformedCase) error {
		seen[c.Base] = true
		if c.Failed != "" {
			t.Errorf("seed %d: %s %s %s: %s\n%x", seed, c.Base, c.Field, c.What, c.Failed, c.Bytes)
		}
		return nil
	}})
	require.NoError(t, err)
	require.Empty(t, r.Unhealthy)
	require.Greater(t, r.Cases, 500)
	require.Equal(t, r.Cases, r.Refused+r.Closed+r.Accepted)
	require.Greater(t, r.Refused, r.Cases/4)
	require.Greater(t, len(seen), 40)
}

func TestRulesThatAnAdminAddsDuringARunStay(t *testing.T) {
	system.Test(t)
	users, err := guard.Open(vfs.NewMem(), func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	put, err := (&access.UserChange{New: true, Roles: new(access.RoleAdmin), Password: new("root's")}).Request([]byte("0123456789abcdef"))
	require.NoError(t, err)
	require.NoError(t, users.Change(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser("root", &put, 1)
		return next, err
	}))
	b := brokertest.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Auth, o.Guard = true, users }})
	r := &suiteRun{good: b.Client(client.User("root", "root's")), names: names{topic: "nc-malform-1", user: "nc-malform-1"}}
	require.NoError(t, r.remember(t.Context()))
	denyReading := func(pattern string) access.Rule {
		rule := access.Rule{Deny: true, Subject: access.SubjectEveryone, Resource: access.ResourceTopic, Match: access.MatchExact,
			Pattern: pattern, Rights: access.RightsOf(protocol.RightRead)}
		require.NoError(t, r.good.PutRule(t.Context(), rule))
		return rule
	}
	ofAdmin := denyReading("salaries")
	denyReading(r.names.text("RULE_CHANGE", "pattern"))

	require.NoError(t, r.forget(t.Context()))
	var left []access.Rule
	for rule, err := range r.good.Rules(t.Context()) {
		require.NoError(t, err)
		left = append(left, rule)
	}
	require.Equal(t, []access.Rule{ofAdmin}, left)
}

// The broker must also accept most of the unmodified requests.
func TestEveryOpcodeAndClassIsSent(t *testing.T) {
	b := brokertest.Start(t)
	list, err := bases(names{"t", "u", "g", "s", "n"})
	require.NoError(t, err)
	have, variants := map[string]bool{}, 0
	for i := range list {
		have[list[i].name] = true
		for range list[i].variants {
			variants++
		}
	}
	for _, o := range protocol.Opcodes {
		require.True(t, have[o.Name], o.Name)
	}
	for _, c := range protocol.Classes {
		require.True(t, have[c.Name], c.Name)
	}
	require.Greater(t, variants, 12_000)

	accepted := map[string]bool{}
	r := &suiteRun{o: MalformOptions{Addr: b.Addr(), Patience: 30 * time.Second}, names: names{"t", "u", "g", "s", "n"}}
	require.NoError(t, r.begin(context.Background()))
	for i := range list {
		if list[i].only {
			c := r.try(context.Background(), &list[i], annotate.Malformed{Bytes: list[i].frame, Must: true})
			require.Empty(t, c.Failed, c.Base)
			require.Equal(t, "UNAUTHENTICATED", c.Status, c.Base)
			continue
		}
		c := r.try(context.Background(), &list[i], annotate.Malformed{Bytes: append(append([]byte{}, list[i].header...), list[i].frame...)})
		if c.Verdict == Accepted {
			accepted[c.Base] = true
		}
	}
	require.NoError(t, r.end(context.Background()))
	for _, name := range []string{"OPEN", "TOPIC_CREATE", "TOPIC_ALTER", "OFFSETS", "COMMIT", "SEEK", "SUBSCRIBE", "GROUP_JOIN", "GROUP_HEARTBEAT", "QUEUE_SUBSCRIBE", "SETTLE",
		"PEEK", "SUBSCRIPTION_CREATE", "SUBSCRIPTION_SHOW", "SCHEDULE_CANCEL", "SCHEDULE_MOVE", "TRACE", "PRODUCER_INIT", "PRODUCE key=k value=v"} {
		require.True(t, accepted[name], "%s is refused unchanged, so that little of it is tested", name)
	}
}

// A retention of 1 ms on that topic would remove the client's message before it is read.
func TestCasesDoNotAlterTheTopicOfTheWellBehavedClient(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	r := &suiteRun{o: MalformOptions{Addr: b.Addr(), Patience: 30 * time.Second, Only: []string{"TOPIC_ALTER"}}, names: names{"good", "other", "g", "s", "n"}}
	require.NoError(t, r.begin(t.Context()))
	settings := func(topic string) protocol.TopicSettings {
		info, err := r.good.DescribeTopic(t.Context(), topic)
		require.NoError(t, err)
		return info.Settings
	}
	defaults := settings("good")
	require.NoError(t, r.cases(t.Context()))
	require.Equal(t, defaults, settings("good"))
	require.NotEqual(t, defaults, settings("other"), "the cases alter another topic")
	require.NoError(t, r.end(t.Context()))
}

// careless is a fake server that responds to every case in the same way.
func careless(t *testing.T, answer func(c net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				answer(c)
				_ = c.Close()
			})
		}
	})
	t.Cleanup(func() { _ = l.Close(); wg.Wait() })
	return l.Addr().String()
}

// The fake brokers accept everything, never respond, or respond with garbage.
func TestSuiteDetectsFaultyBrokers(t *testing.T) {
	system.Test(t)
	b := base{name: "OPEN", frame: []byte("x")}
	must := annotate.Malformed{Bytes: make([]byte, 5), Must: true}
	for name, want := range map[string]string{"takes": "accepted", "silent": "no response and no close", "nonsense": "response is malformed", "hangs up": ""} {
		addr := careless(t, func(c net.Conn) {
			var h protocol.Header
			switch name {
			case "takes":
				h.PutResponse(protocol.OpOpen, protocol.OK, 0, 7, 0, 0)
				_, _ = c.Write(h[:])
			case "nonsense":
				_, _ = c.Write(make([]byte, 40))
			case "hangs up":
				return
			}
			_, _ = io.Copy(io.Discard, c)
			if name == "silent" {
				<-t.Context().Done()
			}
		})
		r := &suiteRun{o: MalformOptions{Addr: addr, Patience: time.Minute}}
		if name == "silent" { // only this case waits for the timeout
			r.o.Patience = time.Second
		}
		c := r.try(context.Background(), &b, must)
		if want == "" {
			require.Empty(t, c.Failed)
			require.Equal(t, Closed, c.Verdict)
			continue
		}
		require.Contains(t, c.Failed, want, name)
	}
	r := &suiteRun{o: MalformOptions{Addr: "127.0.0.1:1", Patience: time.Second}}
	require.Contains(t, r.try(context.Background(), &b, must).Failed, "does not accept connections")

	refusing := brokertest.Start(t)
	refusing.Fail("SUBSCRIPTION_CREATE", 1, protocol.Denied)
	_, err := RunMalformed(context.Background(), MalformOptions{Addr: refusing.Addr()})
	require.ErrorIs(t, err, protocol.Denied, "the good client cannot work from the start")
}
