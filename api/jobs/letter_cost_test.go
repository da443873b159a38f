package jobs_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestTheFactsOfALetterTakeOneAllocation(t *testing.T) {
	var record client.Record
	for _, fact := range [][2]string{
		{jobwire.HeaderOriginTopic, "orders"}, {jobwire.HeaderOriginPartition, "10"},
		{jobwire.HeaderOriginOffset, "20"}, {jobwire.HeaderSubscription, "mail"},
		{jobwire.HeaderAttempts, "30"}, {jobwire.HeaderDeadAt, "today"},
	} {
		var err error
		record.Headers, err = record.Headers.Append(fact[0], []byte(fact[1]))
		require.NoError(t, err)
	}
	var letter jobs.Letter
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { letter = jobs.LetterOf(&record) }), 1.0)
	require.Equal(t, "orders/10@20", letter.Origin.String())
	require.Equal(t, "mail", letter.Subscription)
	require.Equal(t, "today", letter.Died)
}
