//go:build !skiplong

package queues

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
)

func TestSQSClientsOfOneAddressAreCounted(t *testing.T) {
	var out strings.Builder
	printActivity(&out, &activity.Queue{Workers: []activity.Worker{{Name: "sqs 10.0.0.7", Clients: 3}, {Name: "sqs 10.0.0.8", Clients: 1}}})
	require.Contains(t, out.String(), "sqs 10.0.0.7 (3 clients)")
	require.NotContains(t, out.String(), "sqs 10.0.0.8 (")
}

func TestEachSuspendedRuleHasARow(t *testing.T) {
	var out strings.Builder
	var q activity.Queue
	printActivity(&out, &q)
	require.NotContains(t, out.String(), "suspended")
	q.Suspended = []activity.Rule{activity.RuleFair, activity.RulePriorities}
	printActivity(&out, &q)
	require.Regexp(t, `(?m)^  suspended rule +fair\n  suspended rule +priorities$`, out.String())
}
