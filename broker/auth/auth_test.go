package auth

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

var secret = [SecretSize]byte{1, 2, 3}

// passwordOf is a change that sets a password with few iterations, so that tests are fast.
func passwordOf(t testing.TB, password string) access.UserPut {
	v, err := scram.Derive(password, []byte("0123456789abcdef"), scram.MinIterations)
	require.NoError(t, err)
	return access.UserPut{What: access.UserPassword, Iterations: v.Iterations, Salt: string(v.Salt), StoredKey: string(v.StoredKey[:]), ServerKey: string(v.ServerKey[:])}
}

func withUser(t testing.TB, from *Table, name string, roles access.Roles) *Table {
	next, u, err := from.PutUser(name, &access.UserPut{What: access.UserNew | access.UserRoles, Roles: roles}, 1)
	require.NoError(t, err)
	require.Equal(t, roles, u.Roles)
	return next
}

func withRules(t testing.TB, from *Table, rules ...access.Rule) *Table {
	for _, r := range rules {
		var err error
		from, err = from.PutRule(r)
		require.NoError(t, err)
	}
	return from
}

func allow(user string, match access.Match, pattern string, rights ...protocol.Right) access.Rule {
	return access.Rule{Name: user, Match: match, Pattern: pattern, Rights: access.RightsOf(rights...)}
}

func deny(r access.Rule) access.Rule { r.Deny = true; return r }

func TestNothingIsAllowedThatNothingAllows(t *testing.T) {
	table := withUser(t, New(secret), "app", 0)
	for right := range protocol.Right(16) {
		for resource := range access.Resource(5) {
			require.False(t, table.View("app").Allows(resource, "orders", right))
			require.False(t, table.View("nobody").Allows(resource, "orders", right))
			require.False(t, table.View("app").Some(min(resource, access.ResourceCluster), right))
		}
	}
	require.Nil(t, table.View("nobody"))
}

func TestRolesGiveWhatTheyAreFor(t *testing.T) {
	all := []protocol.Right{protocol.RightRead, protocol.RightWrite, protocol.RightCreate, protocol.RightAlter, protocol.RightDelete, protocol.RightDescribe, protocol.RightAdmin}
	want := map[access.Roles]map[access.Resource]string{
		access.RoleAdmin:    {access.ResourceTopic: "all", access.ResourceGroup: "all", access.ResourceCluster: "all"},
		access.RoleProducer: {access.ResourceTopic: "write,create,describe", access.ResourceGroup: "none", access.ResourceCluster: "none"},
		access.RoleConsumer: {access.ResourceTopic: "read,describe", access.ResourceGroup: "read,create,delete,describe", access.ResourceCluster: "none"},
		access.RoleReadOnly: {access.ResourceTopic: "read,describe", access.ResourceGroup: "describe", access.ResourceCluster: "describe"},
	}
	for role, resources := range want {
		v := withUser(t, New(secret), "u", role).View("u")
		for resource, rights := range resources {
			require.Equal(t, rights, v.Rights(resource, "x").String(), "%s on %s", role, resource)
			for _, right := range all {
				require.Equal(t, v.Rights(resource, "x").Has(right), v.Some(resource, right))
			}
		}
		if role != access.RoleAdmin {
			require.Zero(t, v.Rights(access.ResourceTopic, "_internal"), "%s", role)
		}
	}
	both := withUser(t, New(secret), "u", access.RoleProducer|access.RoleConsumer).View("u")
	require.Equal(t, "read,write,create,describe", both.Rights(access.ResourceTopic, "x").String())
}

func TestDenyWinsWhateverTheOrder(t *testing.T) {
	base := withUser(t, New(secret), "app", access.RoleConsumer)
	rules := []access.Rule{
		allow("app", access.MatchPrefix, "orders.", protocol.RightWrite),
		deny(allow("app", access.MatchExact, "orders.secret", protocol.RightWrite, protocol.RightRead)),
		allow("app", access.MatchExact, "orders.secret", protocol.RightWrite),
	}
	for i := range rules {
		v := withRules(t, base, append(append([]access.Rule{}, rules[i:]...), rules[:i]...)...).View("app")
		require.Equal(t, "read,write,describe", v.Rights(access.ResourceTopic, "orders.new").String())
		require.Equal(t, "describe", v.Rights(access.ResourceTopic, "orders.secret").String())
		require.Equal(t, "read,describe", v.Rights(access.ResourceTopic, "order").String())
	}
	everyone := withRules(t, base, access.Rule{Deny: true, Subject: access.SubjectEveryone, Match: access.MatchGlob, Pattern: "*", Rights: access.AllRights})
	require.Zero(t, everyone.View("app").Rights(access.ResourceTopic, "orders"))
	byRole := withRules(t, base, access.Rule{Deny: true, Subject: access.SubjectRole, Name: "consumer", Match: access.MatchGlob, Pattern: "*s", Rights: access.AllRights})
	require.Zero(t, byRole.View("app").Rights(access.ResourceTopic, "orders"))
	require.Equal(t, "read,describe", byRole.View("app").Rights(access.ResourceTopic, "order").String())
	admin := withUser(t, everyone, "root", access.RoleAdmin)
	require.Equal(t, access.AllRights, admin.View("root").Rights(access.ResourceTopic, "orders"), "an admin cannot be locked out by a rule")
}

func TestRulesAreOfTheirResourceAndUserAlone(t *testing.T) {
	table := withUser(t, withUser(t, New(secret), "app", 0), "other", 0)
	table = withRules(t, table, allow("app", access.MatchExact, "orders", protocol.RightRead),
		access.Rule{Name: "app", Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightDescribe)},
		access.Rule{Name: "app", Resource: access.ResourceGroup, Match: access.MatchPrefix, Rights: access.RightsOf(protocol.RightRead)})
	v := table.View("app")
	require.True(t, v.Allows(access.ResourceTopic, "orders", protocol.RightRead))
	require.False(t, v.Allows(access.ResourceTopic, "orders", protocol.RightWrite))
	require.False(t, v.Allows(access.ResourceTopic, "orders2", protocol.RightRead))
	require.True(t, v.Allows(access.ResourceCluster, "", protocol.RightDescribe))
	require.False(t, v.Allows(access.ResourceTopic, "", protocol.RightDescribe))
	require.True(t, v.Allows(access.ResourceGroup, "any", protocol.RightRead))
	require.True(t, v.Some(access.ResourceGroup, protocol.RightRead))
	require.Zero(t, table.View("other").Rights(access.ResourceTopic, "orders"))
}

func TestTheBrokersOwnTopicsNeedARuleThatNamesThem(t *testing.T) {
	table := withUser(t, New(secret), "app", access.RoleConsumer|access.RoleProducer)
	table = withRules(t, table, allow("app", access.MatchGlob, "*", protocol.RightRead), allow("app", access.MatchPrefix, "", protocol.RightRead))
	require.Zero(t, table.View("app").Rights(access.ResourceTopic, "_groups"))
	require.Equal(t, "read", withRules(t, table, allow("app", access.MatchExact, "_groups", protocol.RightRead)).View("app").Rights(access.ResourceTopic, "_groups").String())
	require.Equal(t, "read", withRules(t, table, allow("app", access.MatchPrefix, "_g", protocol.RightRead)).View("app").Rights(access.ResourceTopic, "_groups").String())
}

func TestAPatternCoversTheCopiesOfATopicOnlyTogetherWithThatTopic(t *testing.T) {
	const read, write = protocol.RightRead, protocol.RightWrite
	family := allow("app", access.MatchPrefix, "orders.", read, write)
	origins := map[string][]string{"orders.old": {"orders"}, "orders.new.old": {"orders.new"}, "orders.imported": {"sales"},
		"orders.dlq": {"orders"}, "orders.dlq.dlq": {"orders.dlq"}, "orders.old.dlq": {"orders", "orders.old"}, "orders.new.dlq": {"orders.new"}}
	copies := []string{"orders.dlq", "orders.dlq.dlq", "orders.old", "orders.old.dlq"}
	with := func(rules ...access.Rule) *Table {
		return withRules(t, withUser(t, New(secret), "app", 0), rules...).WithOrigins(origins)
	}
	rights := func(topic string, rules ...access.Rule) access.Rights {
		return with(rules...).View("app").Rights(access.ResourceTopic, topic)
	}
	for _, topic := range copies {
		require.Zero(t, rights(topic, family), topic)
		require.Zero(t, rights(topic, allow("app", access.MatchGlob, "*s.*", read)), topic)
		require.Equal(t, family.Rights, rights(topic, family, allow("app", access.MatchExact, "orders", read)), topic)
		require.Equal(t, access.RightsOf(write), rights(topic, family, allow("app", access.MatchExact, "orders", write)), topic)
		require.Equal(t, access.RightsOf(read), rights(topic, family, allow("app", access.MatchExact, topic, read)), topic)
		require.Equal(t, access.RightsOf(read), rights(topic, allow("app", access.MatchPrefix, "orders", read)), topic)
	}
	for _, topic := range []string{"orders.new", "orders.new.dlq", "orders.new.old", "orders.imported"} {
		require.Equal(t, family.Rights, rights(topic, family), topic)
	}
	require.Equal(t, access.RightsOf(read), rights("orders.dlq", family, allow("app", access.MatchGlob, "*.dlq", read)))

	require.Equal(t, access.RightsOf(read), rights("app.dlq", allow("app", access.MatchPrefix, "app.", read)), "it is no copy")

	acl := family
	acl.Rights = access.KafkaACL | access.KafkaAll
	require.Equal(t, access.KafkaACL, with(acl).View("app").Operations(access.ResourceTopic, "orders.dlq"))

	got, err := with(family).Explain("app", &access.RuleCheck{Right: read, Resource: access.ResourceTopic, Name: "orders.dlq"})
	require.NoError(t, err)
	require.Contains(t, got.Reason, "does not cover the copies of orders")
}

func TestGlobs(t *testing.T) {
	for _, c := range []struct {
		pattern string
		yes, no []string
	}{
		{"*", []string{"", "a", "a.b"}, nil},
		{"a*", []string{"a", "ab"}, []string{"", "ba"}},
		{"*a", []string{"a", "ba", "aa"}, []string{"ab"}},
		{"a?c", []string{"abc"}, []string{"ac", "abbc"}},
		{"*.log.*", []string{"x.log.y", ".log."}, []string{"log", "x.log"}},
		{"a*b*c", []string{"abc", "aXbYc", "abbcc"}, []string{"acb", "ab"}},
		{"[a]", []string{"[a]"}, []string{"a"}},
	} {
		for _, name := range c.yes {
			require.True(t, matchGlob(c.pattern, name), "%s %s", c.pattern, name)
		}
		for _, name := range c.no {
			require.False(t, matchGlob(c.pattern, name), "%s %s", c.pattern, name)
		}
	}
	require.False(t, matchGlob(strings.Repeat("*a", 120), strings.Repeat("a", 254)+"b"), "ends")
}

// Guarantee: failed logins are slowed, and reveal nothing about users.
func TestStrangersLookAndCostLikeUsers(t *testing.T) {
	put := passwordOf(t, "pencil")
	table := withUser(t, New(secret), "app", 0)
	table, _, err := table.PutUser("app", &put, 2)
	require.NoError(t, err)
	attempt := func(user, password string) (x *scram.Exchange, challenge string, ok bool) {
		c, err := scram.NewClient(user, password, "nonce")
		require.NoError(t, err)
		x, challenge, err = scram.Begin(c.First(), "server", func(name string) scram.Verifier { v, _ := table.Verifier(name); return v })
		require.NoError(t, err)
		final, err := c.Final(challenge)
		require.NoError(t, err)
		_, ok, err = x.Finish(final)
		require.NoError(t, err)
		return x, challenge, ok
	}
	right, known, ok := attempt("app", "pencil")
	require.True(t, ok)
	wrong, _, ok := attempt("app", "pen")
	require.False(t, ok)
	stranger, shown, ok := attempt("nobody", "pencil")
	require.False(t, ok)
	require.Equal(t, []int{right.Hashes(), right.Hashes()}, []int{wrong.Hashes(), stranger.Hashes()})
	require.Equal(t, len(known), len(shown))
	require.Equal(t, known[strings.Index(known, ",i="):], shown[strings.Index(shown, ",i="):])
	_, again, _ := attempt("nobody", "x")
	require.Equal(t, shown, again, "a salt that changes would tell")
	_, other, _ := attempt("somebody", "x")
	require.NotEqual(t, shown, other)
	v, known2 := New([SecretSize]byte{9}).Verifier("nobody")
	require.False(t, known2)
	require.NotContains(t, shown, string(v.Salt))
	require.Equal(t, uint32(scram.Iterations), v.Iterations)
}

func TestTokens(t *testing.T) {
	table := withUser(t, withUser(t, New(secret), "app", 0), "other", 0)
	word := access.FormatToken("k1", [access.TokenBytes]byte{7})
	hash := access.HashToken(word)
	put := access.TokenPut{ID: "k1", Hash: string(hash[:]), Expires: 100}
	table, err := table.PutToken("app", &put, 5)
	require.NoError(t, err)
	token := func(from *Table, word string, now int64) *User { u, _ := from.Token(word, now); return u }
	u, id := table.Token(word, 99)
	require.Equal(t, []string{"app", "k1"}, []string{u.Name, id})
	require.Nil(t, token(table, word, 100), "expired")
	for _, bad := range []string{"", "mr_", "mr_k1", "mr_k1_", word[:len(word)-1], word + "A", access.FormatToken("k1", [access.TokenBytes]byte{8}), access.FormatToken("k2", [access.TokenBytes]byte{7}), strings.Replace(word, "mr_", "xx_", 1)} {
		require.Nil(t, token(table, bad, 1), bad)
	}
	_, err = table.PutToken("other", &put, 5)
	require.ErrorIs(t, err, protocol.Exists, "an id is unique")
	_, err = table.PutToken("other", &access.TokenPut{ID: "k1"}, 5)
	require.ErrorIs(t, err, protocol.UnknownUser)
	_, err = table.PutToken("nobody", &put, 5)
	require.ErrorIs(t, err, protocol.UnknownUser)
	gone, err := table.PutToken("app", &access.TokenPut{ID: "k1"}, 6)
	require.NoError(t, err)
	require.Nil(t, token(gone, word, 1))
	require.NotNil(t, token(table, word, 1), "the older table is what it was")
	full := table
	for i := range access.MaxTokens - 1 {
		full, err = full.PutToken("app", &access.TokenPut{ID: fmt.Sprint("x", i), Hash: string(hash[:])}, 5)
		require.NoError(t, err)
	}
	_, err = full.PutToken("app", &access.TokenPut{ID: "one-more", Hash: string(hash[:])}, 5)
	require.Error(t, err)
	_, err = full.PutToken("app", &access.TokenPut{ID: "onemore", Hash: string(hash[:])}, 5)
	require.ErrorIs(t, err, protocol.Quota)
	none, err := table.DeleteUser("app")
	require.NoError(t, err)
	require.Nil(t, token(none, word, 1))
}

func TestChangesOfUsersAreChecked(t *testing.T) {
	table := withUser(t, New(secret), "app", access.RoleProducer)
	put := passwordOf(t, "pencil")
	for name, c := range map[string]struct {
		user string
		m    access.UserPut
		code protocol.Code
	}{
		"twice":      {"app", access.UserPut{What: access.UserNew}, protocol.Exists},
		"nobody":     {"nobody", access.UserPut{What: access.UserRoles}, protocol.UnknownUser},
		"bad name":   {"a\nb", access.UserPut{What: access.UserNew}, protocol.BadName},
		"bad roles":  {"x", access.UserPut{What: access.UserNew, Roles: 0x80}, protocol.Unsupported},
		"short key":  {"app", access.UserPut{What: access.UserPassword, Iterations: put.Iterations, Salt: put.Salt, StoredKey: "x", ServerKey: put.ServerKey}, protocol.BadRequest},
		"few rounds": {"app", access.UserPut{What: access.UserPassword, Iterations: 1, Salt: put.Salt, StoredKey: put.StoredKey, ServerKey: put.ServerKey}, protocol.BadRequest},
		"no salt":    {"app", access.UserPut{What: access.UserPassword, Iterations: put.Iterations, StoredKey: put.StoredKey, ServerKey: put.ServerKey}, protocol.BadRequest},
	} {
		_, _, err := table.PutUser(c.user, &c.m, 1)
		require.ErrorIs(t, err, c.code, name)
	}
	next, u, err := table.PutUser("app", &put, 7)
	require.NoError(t, err)
	require.Equal(t, access.RoleProducer, u.Roles, "what is not named stays")
	require.Nil(t, table.User("app").Verifier)
	require.Equal(t, 0, next.Admins())
	next, u, err = next.PutUser("app", &access.UserPut{What: access.UserRoles | access.UserQuotas, Roles: access.RoleAdmin, Quotas: access.Quotas{Bytes: 5}}, 8)
	require.NoError(t, err)
	require.Equal(t, 1, next.Admins())
	require.Equal(t, access.UserInfo{Name: "app", Roles: access.RoleAdmin, Password: true, Quotas: access.Quotas{Bytes: 5}, Changed: 8}, u.Info())
	next, u, err = next.PutUser("app", &access.UserPut{What: access.UserPassword}, 9)
	require.NoError(t, err)
	require.Nil(t, u.Verifier)
	require.Equal(t, 0, next.Admins())
	_, err = next.DeleteUser("nobody")
	require.ErrorIs(t, err, protocol.UnknownUser)
}

func TestRulesReplaceTheirLike(t *testing.T) {
	first := allow("app", access.MatchExact, "orders", protocol.RightRead)
	second := allow("app", access.MatchExact, "orders", protocol.RightWrite)
	table := withRules(t, New(secret), first, second)
	require.Equal(t, []access.Rule{second}, table.Rules())
	_, err := table.DeleteRule(deny(first))
	require.ErrorIs(t, err, protocol.UnknownUser)
	table, err = table.DeleteRule(first)
	require.NoError(t, err)
	require.Empty(t, table.Rules())
}

func TestExplanationsAgreeWithTheDecision(t *testing.T) {
	table := withUser(t, withUser(t, New(secret), "app", access.RoleConsumer), "root", access.RoleAdmin)
	table = withRules(t, table, allow("app", access.MatchPrefix, "orders.", protocol.RightWrite), deny(allow("app", access.MatchExact, "orders.secret", protocol.RightWrite, protocol.RightRead)))
	for _, c := range []struct {
		user    string
		right   protocol.Right
		topic   string
		allowed bool
		reason  string
	}{
		{"app", protocol.RightWrite, "orders.new", true, `allow user app topic prefix "orders." write`},
		{"app", protocol.RightWrite, "orders.secret", false, `deny user app topic exact "orders.secret" read,write`},
		{"app", protocol.RightRead, "x", true, "the roles consumer allow it"},
		{"app", protocol.RightAdmin, "x", false, "no role or rule allows it"},
		{"root", protocol.RightAdmin, "x", true, "the admin role has all rights"},
	} {
		got, err := table.Explain(c.user, &access.RuleCheck{Right: c.right, Resource: access.ResourceTopic, Name: c.topic})
		require.NoError(t, err)
		require.Equal(t, access.RuleCheckReply{Allowed: c.allowed, Reason: c.reason}, got)
	}
	_, err := table.Explain("nobody", &access.RuleCheck{})
	require.ErrorIs(t, err, protocol.UnknownUser)
}

func TestTablesReadBack(t *testing.T) {
	put := passwordOf(t, "pencil")
	table := withUser(t, New(secret), "app", access.RoleProducer)
	table, _, err := table.PutUser("app", &put, 2)
	require.NoError(t, err)
	hash := access.HashToken("mr_k1_x")
	table, err = table.PutToken("app", &access.TokenPut{ID: "k1", Hash: string(hash[:]), Expires: 9}, 5)
	require.NoError(t, err)
	table = withRules(t, table, deny(allow("app", access.MatchGlob, "*", protocol.RightRead)))
	table = table.NoteTopic("orders", "app", func(string) bool { return true })
	text, err := table.Encode()
	require.NoError(t, err)
	require.NotContains(t, string(text), "pencil")
	again, err := Decode(text)
	require.NoError(t, err)
	require.Equal(t, table, again)
	require.Equal(t, 1, again.Created("app", func(string) bool { return true }))
	require.Zero(t, again.Created("app", func(string) bool { return false }))
	require.Equal(t, "app", again.Creator("orders"))
	require.Empty(t, again.NoteTopic("x", "app", func(string) bool { return false }).Creator("orders"))
	for _, bad := range []string{"", "{}", string(text) + "{}", strings.Replace(string(text), `"deny": true`, `"denny": true`, 1), strings.Replace(string(text), `"name": "app"`, `"name": " ab"`, 1),
		strings.Replace(string(text), `"iterations": 4096`, `"iterations": 1`, 1), strings.Replace(string(text), `"rights": "read"`, `"rights": "reed"`, 1),
		strings.Replace(string(text), `"roles": "producer"`, `"roles": "root"`, 1)} {
		_, err := Decode([]byte(bad))
		require.Error(t, err)
	}
}

func TestBucketsLetThroughWhatTheyPromise(t *testing.T) {
	const rate = 1000
	var b Bucket
	now := int64(time.Hour)
	taken := 0
	for end := now + 10*int64(time.Second); now < end; {
		if wait := b.Take(now, rate, 10); wait > 0 {
			now += int64(wait)
		} else {
			taken += 10
		}
	}
	require.InDelta(t, 11*rate, taken, 20, "those of the first second, and ten seconds more")
	require.Zero(t, b.Take(now, 0, 1<<60), "0 has no bound")
	var large Bucket
	require.Zero(t, large.Take(1, rate, 5*rate), "one that is larger passes whole")
	wait := large.Take(1, rate, 1)
	require.InDelta(t, float64(4*time.Second), float64(wait), float64(10*time.Millisecond))
	require.Positive(t, large.Take(1-int64(time.Hour), rate, 1), "a clock that goes back pays nothing")
	require.Zero(t, large.Take(int64(wait)+2, rate, 1))
}

func TestAddressesThatFailHaveToWait(t *testing.T) {
	var th Throttle
	now := int64(time.Hour)
	a := netip.MustParseAddr("192.0.2.1")
	for range FailuresAtOnce {
		require.Zero(t, th.Wait(a, now))
		th.Failed(a, now)
	}
	wait := th.Wait(a, now)
	require.Equal(t, FailureInterval, wait)
	require.Zero(t, th.Wait(netip.MustParseAddr("192.0.2.2"), now))
	require.Equal(t, wait, th.Wait(netip.MustParseAddr("::ffff:192.0.2.1"), now), "the same address")
	require.Zero(t, th.Wait(a, now+int64(wait)))
	for i := range FailuresAtOnce {
		th.Failed(netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", i+1)), now)
	}
	require.Positive(t, th.Wait(netip.MustParseAddr("2001:db8::ffff"), now), "a host has 64 bits for itself")
	require.Zero(t, th.Wait(netip.MustParseAddr("2001:db8:1::1"), now))
	for i := range 2 * maxAddresses {
		th.Failed(netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}), now)
	}
	require.Equal(t, maxAddresses, th.Len())
	require.Zero(t, th.Wait(netip.Addr{}, now))
}

// typicalView has the rules of a user as they are in practice: some exact, some prefixes, one denial.
func typicalView(t testing.TB) *View {
	table := withUser(t, New(secret), "app", access.RoleConsumer)
	for i := range 10 {
		table = withRules(t, table, allow("app", access.MatchExact, fmt.Sprint("topic-", i), protocol.RightWrite))
	}
	return withRules(t, table, allow("app", access.MatchPrefix, "orders.", protocol.RightWrite), allow("app", access.MatchGlob, "*.log", protocol.RightRead),
		deny(allow("app", access.MatchPrefix, "secret.", protocol.RightRead))).View("app")
}

func TestChecksAllocateNothing(t *testing.T) {
	v := typicalView(t)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		if !v.Allows(access.ResourceTopic, "orders.new", protocol.RightWrite) {
			panic("denied")
		}
	}))
}

func BenchmarkCheck(b *testing.B) {
	v := typicalView(b)
	b.ReportAllocs()
	for b.Loop() {
		v.Allows(access.ResourceTopic, "orders.new", protocol.RightWrite)
	}
}

func BenchmarkAuthenticateBeyondDerivation(b *testing.B) {
	put := passwordOf(b, "pencil")
	table := withUser(b, New(secret), "app", 0)
	table, _, err := table.PutUser("app", &put, 2)
	require.NoError(b, err)
	c, err := scram.NewClient("app", "pencil", "nonce")
	require.NoError(b, err)
	find := func(name string) scram.Verifier { v, _ := table.Verifier(name); return v }
	_, challenge, err := scram.Begin(c.First(), "server", find)
	require.NoError(b, err)
	final, err := c.Final(challenge)
	require.NoError(b, err)
	for b.Loop() {
		x, _, _ := scram.Begin(c.First(), "server", find)
		if _, ok, _ := x.Finish(final); !ok {
			b.Fatal("refused")
		}
	}
}

func FuzzDecode(f *testing.F) {
	table := withRules(f, withUser(f, New(secret), "app", access.RoleProducer), allow("app", access.MatchGlob, "*", protocol.RightRead))
	text, err := table.Encode()
	require.NoError(f, err)
	f.Add(text)
	f.Add([]byte(`{"secret":"","users":[{}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		table, err := Decode(b)
		if err != nil {
			return
		}
		text, err := table.Encode()
		require.NoError(t, err)
		again, err := Decode(text)
		require.NoError(t, err)
		require.Equal(t, table.Rules(), again.Rules())
		require.Equal(t, len(table.Users()), len(again.Users()))
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestUsersTokensAndRulesAreDeletedAtTheirLimits(t *testing.T) {
	table := New(secret)
	name := func(i int) string { return fmt.Sprint("n", i) }
	rule := func(i int) access.Rule { return allow(name(0), access.MatchPrefix, name(i), protocol.RightRead) }
	addToken := func(i int) (*Table, error) {
		return table.PutToken(name(0), &access.TokenPut{ID: name(i), Hash: strings.Repeat("h", 32)}, 1)
	}
	addUser := func(i int) (*Table, error) {
		next, _, err := table.PutUser(name(i), &access.UserPut{What: access.UserNew}, 1)
		return next, err
	}
	keep := func(next *Table, err error) {
		require.NoError(t, err)
		table = next
	}
	refused := func(_ *Table, err error) { require.ErrorIs(t, err, protocol.Quota) }

	for i := range access.MaxUsers {
		keep(addUser(i))
	}
	refused(addUser(access.MaxUsers))
	keep(table.DeleteUser(name(1)))
	keep(addUser(access.MaxUsers))

	for i := range access.MaxTokens {
		keep(addToken(i))
	}
	refused(addToken(access.MaxTokens))
	keep(table.PutToken(name(0), &access.TokenPut{ID: name(1)}, 1))
	keep(addToken(access.MaxTokens))

	for i := range access.MaxRules {
		table.rules = append(table.rules, rule(i)) // PutRule copies all rules
	}
	refused(table.PutRule(rule(access.MaxRules)))
	keep(table.DeleteRule(rule(1)))
	keep(table.PutRule(rule(access.MaxRules)))
}
