package server_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestAuthAllowsOnlyHelloAndAuthBeforeLogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		for _, o := range protocol.Opcodes {
			p := dial(t, s.Addr())
			if o.Opcode != protocol.OpHello {
				require.Equal(t, protocol.Unauthenticated, p.refused(p.call(o.Opcode, 0, 1, "t", nil)).Code, "%s before HELLO", o.Name)
			}
			p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
			if o.Right != protocol.RightNone {
				require.Equal(t, protocol.Unauthenticated, p.refused(p.call(o.Opcode, 0, 1, "t", nil)).Code, "%s before AUTH", o.Name)
			}
		}
		for name, b := range map[string][]byte{
			"PRODUCE": run(protocol.LevelTopic, 1, 1, batch("x")),
			"CREDIT":  func() []byte { var h protocol.Header; h.PutCredit(1, 1); return h[:] }(),
			"large":   request(protocol.OpAuth, 0, 0, 1, 0, "", &access.Auth{Mechanism: scram.Mechanism, Data: strings.Repeat("x", 5000)}),
		} {
			p := s.hello()
			p.write(b)
			codes, hungUp := p.answered()
			require.True(t, hungUp, name)
			want := protocol.Unauthenticated
			if name == "large" {
				want = protocol.TooLarge
			}
			require.Equal(t, []protocol.Code{want}, codes, name)
		}
		require.Empty(t, s.Broker.Broker.Topics())
		synctest.Wait()
		require.EqualValues(t, stat(s.Broker, "connections"), stat(s.Broker, "connections_strangers"))
	})
}

func TestAuthDisablesTheLegacyProtocol(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Legacy = "on" })
		c := dialHermit(t, s.Addr(), protocol.LegacyHello{Kind: protocol.LegacyProduce, Topic: "t"})
		_, err := c.nc.Read(make([]byte, 1))
		require.Error(t, err)
		require.Empty(t, s.Broker.Broker.Topics())
	})
}

func TestAuthAcceptsPasswords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		p := s.hello()
		reply, refused := p.scram("root", "root's")
		require.Nil(t, refused)
		require.Equal(t, access.RoleAdmin, reply.Roles)
		p.create("t")
		require.Equal(t, protocol.BadRequest, p.refused(p.auth(scram.Mechanism, "n,,n=root,r=x")).Code, "once is enough")
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1})).Code)
		p.must(p.call(protocol.OpStats, 0, 0, "", nil))
		require.Len(t, s.log.about("auth"), 1)
		require.Contains(t, s.log.about("auth")[0], "user=root peer=127.0.0.1:")
		require.NotContains(t, s.log.String(), "root's")
	})
}

// TestAuthFailuresAreIndistinguishable: nobody learns whether a user exists, neither from the answer nor from the work.
func TestAuthFailuresAreIndistinguishable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		require.NoError(t, s.guard.Change(func(from *auth.Table) (*auth.Table, error) {
			next, _, err := from.PutUser("bare", &access.UserPut{What: access.UserNew}, 1)
			return next, err
		}))
		var answers []protocol.Error
		var work []uint64
		for _, c := range [][2]string{{"root", "wrong"}, {"nobody", "wrong"}, {"bare", "wrong"}, {"root", "root's"}} {
			before := stat(s.Broker, "auth_hashes")
			_, refused := s.hello().scram(c[0], c[1])
			if refused != nil {
				answers = append(answers, *refused)
			}
			work = append(work, stat(s.Broker, "auth_hashes")-before)
		}
		require.Len(t, answers, 3)
		require.Equal(t, protocol.Unauthenticated, answers[0].Code)
		require.Equal(t, answers[0], answers[1])
		require.Equal(t, answers[0], answers[2])
		require.Positive(t, work[0])
		require.Equal(t, []uint64{work[0], work[0], work[0], work[0]}, work)
	})
}

func TestAuthProofsCannotBeReplayed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		c, err := scram.NewClient("root", "root's", "nonce")
		require.NoError(t, err)
		p := s.hello()
		var reply access.AuthReply
		require.NoError(t, reply.Decode(p.must(p.auth(scram.Mechanism, c.First()))))
		final, err := c.Final(reply.Data)
		require.NoError(t, err)
		for cut := 0; cut < len(final); cut += 17 { // each of them uses the exchange up
			other := s.hello()
			other.must(other.auth(scram.Mechanism, c.First()))
			h, _ := other.auth(scram.Mechanism, final[:cut])
			require.NotEqual(t, protocol.OK, h.Status())
		}
		s = startSecured(t)
		replay := s.hello()
		replay.must(replay.auth(scram.Mechanism, c.First()))
		require.Equal(t, protocol.BadRequest, replay.refused(replay.auth(scram.Mechanism, final)).Code, "of another broker and nonce")
		fresh := s.hello()
		require.Equal(t, protocol.BadRequest, fresh.refused(fresh.auth(scram.Mechanism, final)).Code, "without a first message")
		require.Equal(t, protocol.Unsupported, fresh.refused(fresh.auth("PLAIN", "root")).Code)
		require.Equal(t, protocol.BadRequest, fresh.refused(fresh.call(protocol.OpAuth, 0, 0, "", nil)).Code)
		_, refused := fresh.scram("root", "root's")
		require.Nil(t, refused, "a failure does not spoil the connection")
	})
}

// Guarantee: failed logins are slowed, and reveal nothing about users.
func TestAuthThrottlesGuessingWithoutFloodingTheLog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		checked := 0
		for _, p := range s.sendGuesses(500) {
			if h, _ := p.frame(); h.Status() == protocol.Throttled {
				require.Positive(t, h.ThrottleMillis())
			} else {
				checked++
			}
		}
		require.Less(t, checked, 100)
		testenv.Sleep(2 * time.Second)
		require.Less(t, len(s.log.about("auth_throttled")), 100)
		require.Contains(t, strings.Join(s.log.about("auth_throttled"), "\n"), "suppressed=", "what was not written is counted")
		require.Contains(t, s.log.about("auth_failed")[0], "user=root peer=127.0.0.1:")
		s.as("root")
	})
}

func TestAuthAcceptsTokensUntilExpiredOrRevoked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		put := func(id string, expires time.Time) string {
			word := access.FormatToken(id, [access.TokenBytes]byte{byte(len(id)), id[0]})
			hash := access.HashToken(word)
			m := access.TokenPut{ID: id, Hash: string(hash[:])}
			if !expires.IsZero() {
				m.Expires = uint64(expires.UnixNano())
			}
			root.must(root.call(protocol.OpTokenPut, 0, 0, "root", &m))
			return word
		}
		good, old := put("good", time.Time{}), put("old", time.Now().Add(-time.Second))
		p := s.hello()
		var reply access.AuthReply
		require.Equal(t, protocol.Unauthenticated, p.refused(p.auth(access.MechanismToken, old)).Code)
		require.Equal(t, protocol.Unauthenticated, p.refused(p.auth(access.MechanismToken, good+"x")).Code)
		require.NoError(t, reply.Decode(p.must(p.auth(access.MechanismToken, good))))
		require.Equal(t, access.AuthReply{Done: true, User: "root", Roles: access.RoleAdmin}, reply)
		p.must(p.call(protocol.OpStats, 0, 0, "", nil))
		root.must(root.call(protocol.OpTokenPut, 0, 0, "root", &access.TokenPut{ID: "good"}))
		p.eof()
		p = s.hello()
		require.Equal(t, protocol.Unauthenticated, p.refused(p.auth(access.MechanismToken, good)).Code)
		require.NotContains(t, s.log.String(), good[len("mr_good_"):])
	})
}

func TestAuthUsersAndRulesAreChangedOverTheWire(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		user := func(name string, m access.UserPut) (*protocol.Header, []byte) {
			return root.call(protocol.OpUserPut, 0, 0, name, &m)
		}
		var info access.UserInfo
		require.NoError(t, info.Decode(root.must(user("app", access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleProducer}))))
		require.Equal(t, access.RoleProducer, info.Roles)
		require.Equal(t, protocol.Exists, root.refused(user("app", access.UserPut{What: access.UserNew})).Code)
		require.Equal(t, protocol.UnknownUser, root.refused(user("other", access.UserPut{})).Code)
		var list access.UserListReply
		require.NoError(t, list.Decode(root.must(root.call(protocol.OpUserList, 0, 0, "", &protocol.TopicList{}))))
		require.Len(t, list.Items, 2)
		rule := access.Rule{Name: "app", Pattern: "orders", Rights: access.RightsOf(protocol.RightRead)}
		root.must(root.call(protocol.OpRuleChange, 0, 0, "", changeOf(access.Replace, rule)))
		var rules access.RulePage
		require.NoError(t, rules.Decode(root.must(root.call(protocol.OpRuleList, 0, 0, "", &access.RuleList{}))))
		require.Equal(t, []access.Rule{rule}, access.Rules(rules.Items))
		var check access.RuleCheckReply
		require.NoError(t, check.Decode(root.must(root.call(protocol.OpRuleCheck, 0, 0, "app", &access.HostCheck{Check: access.RuleCheck{Right: protocol.RightRead, Name: "orders"}}))))
		require.Equal(t, access.RuleCheckReply{Allowed: true, Reason: `allow user app topic exact "orders" read`}, check)
		root.must(root.call(protocol.OpRuleChange, 0, 0, "", changeOf(access.Delete, rule)))
		require.Equal(t, protocol.UnknownUser, root.refused(root.call(protocol.OpRuleChange, 0, 0, "", changeOf(access.Delete, rule))).Code)
		require.Equal(t, protocol.BadRequest, root.refused(root.call(protocol.OpUserDelete, 0, 0, "root", nil)).Code, "nobody could undo it")
		require.Equal(t, protocol.BadRequest, root.refused(user("root", access.UserPut{What: access.UserRoles})).Code)
		root.must(root.call(protocol.OpUserDelete, 0, 0, "app", nil))
		require.Len(t, s.log.about("changed"), 4)
		require.Contains(t, s.log.about("changed")[0], "user=root peer=127.0.0.1:")
		require.Contains(t, strings.Join(s.log.about("changed"), "\n"), `what=ACL_PUT on="allow user app topic exact \"orders\" read"`)
	})
}

func changeOf(action access.Action, rule access.Rule) *access.RuleChange {
	return &access.RuleChange{Action: action, Items: []access.HostRule{{Rule: rule}}}
}

func TestAuthOffRefusesUserAdministration(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		for _, o := range protocol.Opcodes {
			subject, _, _ := strings.Cut(o.Name, "_")
			if !slices.Contains([]string{"USER", "TOKEN", "SCRAM", "RULE"}, subject) {
				continue
			}
			var m message
			switch o.Opcode {
			case protocol.OpUserPut:
				m = &access.UserPut{What: access.UserNew}
			case protocol.OpUserDefine:
				m = &access.UserDefine{}
			case protocol.OpScramPut:
				m = &access.ScramPut{}
			case protocol.OpUserList, protocol.OpScramList:
				m = &protocol.TopicList{}
			case protocol.OpTokenPut:
				m = &access.TokenPut{ID: "x"}
			case protocol.OpRuleChange:
				m = changeOf(access.Replace, access.Rule{})
			case protocol.OpRuleList:
				m = &access.RuleList{}
			case protocol.OpRuleCheck:
				m = &access.HostCheck{}
			}
			e := p.refused(p.call(o.Opcode, 0, 0, "mallory", m))
			require.Equal(t, protocol.Unsupported, e.Code, o.Name)
			require.Equal(t, "auth", e.Setting)
		}
		require.Equal(t, protocol.Unsupported, p.refused(p.auth(scram.Mechanism, "n,,n=root,r=x")).Code)
	})
}

// TestAuthIngestAllocatesNothingPerFrame: rights and quotas are looked at for every run.
func TestAuthIngestAllocatesNothingPerFrame(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		s := startSecured(t)
		s.user("app", access.RoleProducer)
		s.as("root").must(s.as("root").call(protocol.OpUserPut, 0, 0, "app", &access.UserPut{What: access.UserQuotas, Quotas: access.Quotas{Bytes: 1 << 40, Messages: 1 << 40}}))
		p := s.as("app")
		p.create("t", floor(protocol.LevelWritten))
		o := p.open("t", 0)
		var all []byte
		for range 10 {
			all = append(all, run(protocol.LevelWritten, o.Handle, 0, batch("a", "b"), batch("c"))...)
		}
		acks := make([]byte, 10*protocol.HeaderSize)
		require.Zero(t, allocations(s.Broker, func() {
			if _, err := p.nc.Write(all); err != nil {
				t.Fatal(err)
			}
			readExactly(t, p.nc, acks)
		}))
		require.Equal(t, protocol.OK, protocol.HeaderOf(acks).AckStatus())
	})
}
