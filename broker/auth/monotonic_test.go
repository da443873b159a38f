package auth_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// randomRule returns a valid rule. Often it differs from a stored one only in its rights.
func randomRule(rng *rand.Rand, stored []access.Rule) access.Rule {
	for {
		r := pick(rng, access.Rule{Name: "ann"}, access.Rule{Subject: access.SubjectEveryone}, access.Rule{Subject: access.SubjectRole, Name: "consumer"})
		r.Deny = rng.IntN(3) == 0
		r.Host = pick(rng, "", "", "", "10.0.0.1", "10.0.0.0/8")
		if r.Resource = access.Resource(rng.IntN(5)); r.Resource != access.ResourceCluster {
			r.Match, r.Pattern = access.Match(rng.IntN(3)), pick(rng, "", "a", "ann", "_", "*.dlq")
		}
		if len(stored) > 0 && rng.IntN(2) == 0 {
			r = pick(rng, stored...)
		}
		r.Rights = pick(rng, 0, access.KafkaACL) | 1<<rng.IntN(13) | 1<<rng.IntN(13)
		if r.Check() == nil {
			return r
		}
	}
}

// question identifies one answer of a view.
type question struct {
	method string
	on     access.Resource
	name   string
}

// answers returns all that a view permits, as sets of bits.
func answers(v *auth.View) map[question]access.Rights {
	all := map[question]access.Rights{}
	for on := range access.ResourceCertificate + 1 {
		names := []string{"a", "ann", "ann.dlq", "_a"}
		if on == access.ResourceCluster {
			names = []string{""}
		}
		for _, name := range names {
			note := func(method string, right protocol.Right, permitted bool) {
				if permitted && v != nil {
					all[question{method, on, name}] |= access.RightsOf(right)
				}
			}
			rights, operations := v.Rights(on, name), v.Operations(on, name)
			all[question{"Rights", on, name}] = rights
			// Every request that an operation permits is also permitted by the right that includes it.
			implied := access.ACLOperations(on, rights)
			if access.IsACL(operations) {
				implied &^= access.KafkaDescribeConfigs // except for this one, which the gateway checks
			}
			all[question{"Operations", on, name}] = implied | operations&^access.KafkaACL
			for right := protocol.RightRead; right <= protocol.RightAdmin; right++ {
				note("Some", right, v.Some(on, right))
				note("not Denies", right, !v.Denies(name, right))
				note("AllowsInstead", right, v.AllowsInstead(on, name, right, access.ACLDescribe))
			}
			note("logs in", 0, true)
			note("not OnlyACLs", 0, !v.OnlyACLs())
			note("MayListGroup", 0, v.MayListGroup(name))
			note("MayDeadLetter", 0, v.MayDeadLetter("a", name))
			note("not HiddenByACL", 0, !v.HiddenByACL(name))
		}
	}
	return all
}

func requireSubset(t *testing.T, fewer, more map[question]access.Rights, rules []access.Rule, added access.Rule) {
	for q, rights := range fewer {
		if differ := rights &^ more[q]; differ != 0 {
			for _, r := range rules {
				t.Log(r.String())
			}
			t.Fatalf("after adding %s, %+v differs in %#x", added.String(), q, uint16(differ))
		}
	}
}

func TestAnAllowTakesNothingAwayAndADenyGrantsNothing(t *testing.T) {
	for seed := range uint64(100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			host := netip.MustParseAddr(pick(rng, "10.0.0.1", "10.0.0.2", "192.0.2.1"))
			certified := rng.IntN(2) == 0
			table, _, err := auth.New([auth.SecretSize]byte{}).PutUser("gateway", &access.UserPut{What: access.UserNew}, 1)
			require.NoError(t, err)
			table, _, err = table.PutUser("ann", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: pick(rng, 0, access.RoleConsumer)}, 1)
			require.NoError(t, err)
			table = table.WithRules([]access.Rule{{Name: "gateway", Resource: access.ResourceCertificate, Match: access.MatchPrefix, Rights: access.AllRights}})
			view := func() *auth.View {
				if certified {
					return table.View("gateway").Certified(table.View("ann"))
				}
				return table.View("ann")
			}
			before := answers(view().From(host))
			for range 15 {
				stored := table.Rules()
				rule := randomRule(rng, stored)
				rules, err := access.ApplyEdits(stored, access.Add, []access.Rule{rule})
				require.NoError(t, err)
				table = table.WithRules(rules)
				after := answers(view().From(host))
				if rule.Deny {
					requireSubset(t, after, before, stored, rule)
				} else {
					requireSubset(t, before, after, stored, rule)
				}
				requireSubset(t, answers(view()), after, stored, rule) // an unknown address has no more than any other
				before = after
			}
		})
	}
}

func TestAPatternCertifiesAUserWithoutItsRightToChangeRules(t *testing.T) {
	pattern := access.Rule{Resource: access.ResourceCertificate, Match: access.MatchPrefix, Rights: access.AllRights}
	exact := access.Rule{Resource: access.ResourceCertificate, Pattern: "ann", Rights: access.AllRights}
	changesRules := func(v *auth.View) bool {
		v = v.From(netip.MustParseAddr("10.0.0.1"))
		require.True(t, v.Allows(access.ResourceCluster, "", protocol.RightDescribe))
		return v.Allows(access.ResourceCluster, "", protocol.RightAdmin) || v.Operations(access.ResourceCluster, "")&access.ACLAlter != 0
	}
	for _, rights := range []access.Rights{access.AllRights, access.KafkaACL | access.KafkaAll, access.KafkaACL | access.ACLAlter} {
		for _, host := range []string{"", "10.0.0.1"} {
			client := viewWithRules(t, access.Rule{Resource: access.ResourceCluster, Rights: rights, Host: host})
			require.False(t, changesRules(viewWithRules(t, pattern).Certified(client)))
			require.True(t, changesRules(viewWithRules(t, exact).Certified(client)))
		}
	}
}

func TestRulesOfLevel7StayReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/level7-rules.json")
	require.NoError(t, err)
	table, err := auth.Decode(stored)
	require.NoError(t, err)
	again, err := table.Encode()
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(again))

	view := table.View("CN=shop,O=Müller AG")
	require.Zero(t, view.Rights(access.ResourceCluster, ""))
	for host, want := range map[string]string{
		"10.1.2.3":        "read,write,describe",
		"::ffff:10.1.2.4": "read,write,describe",
		"10.0.0.7":        "read,describe",
		"fe80::1%eth0":    "delete",
		"192.0.2.1":       "none",
		"unknown":         "none",
	} {
		addr, _ := netip.ParseAddr(host)
		require.Equal(t, want, view.From(addr).Rights(access.ResourceTopic, "orders").String(), host)
	}
}
