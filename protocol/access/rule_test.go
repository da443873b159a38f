package access

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestNamesOfRolesAndRightsReadBack(t *testing.T) {
	for r := range allRoles + 1 {
		got, err := ParseRoles(r.String())
		require.NoError(t, err)
		require.Equal(t, r, got)
	}
	for bit := protocol.RightRead; bit <= protocol.RightAdmin; bit++ {
		set := RightsOf(bit, protocol.RightRead)
		require.True(t, set.Has(bit))
		require.Equal(t, bit.String(), RightsOf(bit).String())
		got, err := ParseRights(set.String())
		require.NoError(t, err)
		require.Equal(t, set, got)
	}
	got, err := ParseRights("all")
	require.NoError(t, err)
	require.Equal(t, AllRights, got)
	require.Equal(t, "all", AllRights.String())
	for _, bad := range []string{"", "none", "session", "reed", "read,,write", "all,read"} {
		_, err := ParseRights(bad)
		require.ErrorIs(t, err, protocol.BadRequest, bad)
	}
	_, err = ParseRoles("root")
	require.ErrorContains(t, err, "admin, producer, consumer, read-only")
	require.Equal(t, "read,unknown(0x200)", (RightsOf(protocol.RightRead) | 0x200).String())
}

func TestRulesThatAreAboutNothingAreRefused(t *testing.T) {
	good := Rule{Name: "app", Pattern: "orders", Rights: RightsOf(protocol.RightRead)}
	require.NoError(t, good.Check())
	everything := Rule{Subject: SubjectEveryone, Match: MatchPrefix, Rights: AllRights}
	require.NoError(t, everything.Check())
	cluster := Rule{Subject: SubjectRole, Name: "producer", Resource: ResourceCluster, Rights: RightsOf(protocol.RightDescribe)}
	require.NoError(t, cluster.Check())
	for name, change := range map[string]func(*Rule){
		"no user":        func(r *Rule) { r.Name = "" },
		"bad user":       func(r *Rule) { r.Name = "a\nb" },
		"long user":      func(r *Rule) { r.Name = strings.Repeat("a", MaxPrincipal+1) },
		"two roles":      func(r *Rule) { r.Subject, r.Name = SubjectRole, "admin,producer" },
		"no role":        func(r *Rule) { r.Subject, r.Name = SubjectRole, "none" },
		"named everyone": func(r *Rule) { r.Subject = SubjectEveryone },
		"subject":        func(r *Rule) { r.Subject = 3 },
		"resource":       func(r *Rule) { r.Resource = ResourceCertificate + 1 },
		"match":          func(r *Rule) { r.Match = 3 },
		"named cluster":  func(r *Rule) { r.Resource = ResourceCluster },
		"empty name":     func(r *Rule) { r.Pattern = "" },
		"long pattern":   func(r *Rule) { r.Pattern = strings.Repeat("a", MaxPattern+1) },
		"control":        func(r *Rule) { r.Pattern = "a\nb" },
		"no rights":      func(r *Rule) { r.Rights = 0 },
		"session right":  func(r *Rule) { r.Rights = 1 << protocol.RightSession },
	} {
		r := good
		change(&r)
		require.Error(t, r.Check(), name)
	}
	other := good
	other.Rights = AllRights
	require.True(t, good.Same(&other))
	other.Deny = true
	require.False(t, good.Same(&other))
	require.Equal(t, `deny user app topic exact "orders" all`, other.String())
	require.Equal(t, "allow role producer cluster describe", cluster.String())
}

func TestPagesFitAControlFrame(t *testing.T) {
	name := strings.Repeat("u", MaxPrincipal)
	user := UserInfo{Name: name}
	for range MaxTokens {
		user.Tokens = append(user.Tokens, TokenInfo{ID: strings.Repeat("t", MaxTokenID)})
	}
	var users UserListReply
	users.Page(make([]UserInfo, 10), &protocol.TopicList{})
	require.Empty(t, users.Items, "no name is empty")
	all := make([]UserInfo, maxUsersPage+1)
	for i := range all {
		all[i] = user
	}
	users.Page(all, &protocol.TopicList{})
	require.True(t, users.More)
	require.Less(t, len(users.AppendTo(nil)), protocol.MaxControlFrame-protocol.HeaderSize)
	var again UserListReply
	require.NoError(t, again.Decode(users.AppendTo(nil)))
	require.Equal(t, users, again)
}

func TestTokensAndChangesOfUsersAreChecked(t *testing.T) {
	hash := strings.Repeat("h", 32)
	require.NoError(t, (&TokenPut{ID: "a0", Hash: hash}).Check())
	require.NoError(t, (&TokenPut{ID: "a0"}).Check())
	for _, bad := range []TokenPut{{"", hash, 0}, {"A", hash, 0}, {"a_b", hash, 0}, {strings.Repeat("a", MaxTokenID+1), hash, 0}, {"a", "short", 0}} {
		require.ErrorIs(t, bad.Check(), protocol.BadRequest)
	}
	require.NoError(t, (&UserPut{What: allUserBits, Roles: allRoles}).Check())
	require.ErrorIs(t, (&UserPut{What: allUserBits + 1}).Check(), protocol.Unsupported)
	require.ErrorIs(t, (&UserPut{Roles: allRoles + 1}).Check(), protocol.Unsupported)
}

func TestUserNamesIncludeThePrincipalsOfCertificates(t *testing.T) {
	for _, name := range []string{`CN=Müller\, Jo+UID=7,O=Shop Inc.`, "spiffe://example.org/ns/shop", "CN=*.example.org", "kafka/host@REALM", "店"} {
		require.NoError(t, ValidUser(name))
	}
	for _, name := range []string{"*", " a", "a ", "a\r", "a\x00b", "a\xff", "\ufeffa", "a\u202eb", "a\u009bb", "a\u2028b"} {
		require.ErrorIs(t, ValidUser(name), protocol.BadName, "%q", name)
	}
	rule := Rule{Name: "O=a  b", Pattern: "c  d", Rights: AllRights}
	require.Equal(t, `allow user "O=a  b" topic exact "c  d" all`, rule.String())
}
