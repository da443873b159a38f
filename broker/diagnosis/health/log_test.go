package health

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/logqueue"
)

func TestABrokenLogAndLostAuditRecordsAreProblems(t *testing.T) {
	problems := func(s LogStatus) (text string) {
		r := Report{Log: s}
		for _, p := range r.Problems(nil) {
			if p.Check == "log" {
				text += p.Text
			}
		}
		return text
	}
	require.Contains(t, problems(LogStatus{Status: logqueue.Status{Err: errors.New("broken pipe"), Dropped: 3}}), "(broken pipe), with 3 lines dropped")
	require.Contains(t, problems(LogStatus{SpoolErr: errors.New("disk full"), AuditLost: 2}), "(disk full), with 2 records lost")
	require.Empty(t, problems(LogStatus{Status: logqueue.Status{Dropped: 3}, AuditLost: 2}), "both work again")
}
