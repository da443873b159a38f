package access

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestListingsOfOlderToolsGiveTheSameRules(t *testing.T) {
	const entries = "\t(principal=User:CN=a b,O=c, host=*, operation=DESCRIBE_CONFIGS, permissionType=ALLOW)\n" +
		"\t(principal=User:*, host=0:0:0:0:0:0:0:1, operation=ALL, permissionType=DENY)\n"
	const olderEntries = " \tUser:CN=a b,O=c has Allow permission for operations: DescribeConfigs from hosts: *\n" +
		"\tUser:* has Deny permission for operations: All from hosts: 0:0:0:0:0:0:0:1 \n"
	for older, current := range map[string]string{
		"Cluster:LITERAL:kafka-cluster": "CLUSTER, name=kafka-cluster, patternType=LITERAL",
		"Topic:LITERAL:*":               "TOPIC, name=*, patternType=LITERAL",
		"TransactionalId:PREFIXED:a:b":  "TRANSACTIONAL_ID, name=a:b, patternType=PREFIXED",
		"Group:a:b":                     "GROUP, name=a:b, patternType=LITERAL",
	} {
		want, problems := ParseACLListing(strings.NewReader("Current ACLs for resource `ResourcePattern(resourceType=" + current + ")`:\n" + entries))
		require.Empty(t, problems)
		require.Len(t, want, 2)
		got, problems := ParseACLListing(strings.NewReader("Current ACLs for resource `" + older + "`: \n" + olderEntries))
		require.Empty(t, problems)
		require.Equal(t, want, got)
	}
}

func TestBlankLinesAndTheHeadingOfAPrincipalAreSkipped(t *testing.T) {
	const listing = "ACLs for principal `User:shop`\n" +
		"Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=orders, patternType=LITERAL)`:\n" +
		"\t(principal=User:shop, host=*, operation=READ, permissionType=ALLOW)\n \n"
	rules, problems := ParseACLListing(strings.NewReader(listing))
	require.Empty(t, problems)
	require.Equal(t, []Rule{{Name: "shop", Pattern: "orders", Rights: KafkaACL | ACLRead}}, rules)
}

func TestAListingIsReadOnlyUpToItsLimits(t *testing.T) {
	const heading = "Current ACLs for resource `Topic:t`:\n"
	const acl = "(principal=User:a, host=*, operation=READ, permissionType=ALLOW)\n"
	var manyUsers strings.Builder
	for i := range MaxRules + 1 {
		manyUsers.WriteString(strings.Replace(acl, "User:a", "User:a"+strconv.Itoa(i), 1))
	}
	_, problems := ParseACLListing(strings.NewReader(heading + strings.Repeat(acl, MaxRules+1)))
	require.Empty(t, problems, "these are one rule")
	for want, lines := range map[string]string{
		"the lines after line 101 were not checked":      strings.Repeat(strings.Replace(acl, "READ", "X", 1), 200),
		"line 50002: a broker holds at most 50000 rules": manyUsers.String(),
		"line 2 is longer than 65536 bytes":              strings.Repeat("x", 100_000),
	} {
		_, problems := ParseACLListing(strings.NewReader(heading + lines))
		require.NotEmpty(t, problems)
		require.EqualError(t, problems[len(problems)-1], want)
	}
}
