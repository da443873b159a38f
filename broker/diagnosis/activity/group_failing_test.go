package activity

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestTheAdviceForAFailingRecordFitsItsKind(t *testing.T) {
	const seek = "skip the record with millrace groups seek g t/0 --to 9"
	for kind, want := range map[string]string{
		protocol.FailingHandler: "; fix the handler, make it return client.Dead, or " + seek,
		protocol.FailingDamage:  "; repair the partition's log, or " + seek,
		protocol.FailingLetter:  "; find out why its dead letter is not stored, fix the handler, or " + seek,
		protocol.FailingResume:  `gets no records of t/0 because of "ResumeFrom"`,
	} {
		r := FailingRecord{Topic: "t", Offset: 4, Attempts: 2, Kind: kind, SkipTo: 9}
		require.Contains(t, r.Describe("g", 0), want)
		r.OwnOffsets = true
		require.NotContains(t, r.Describe("g", 0), "groups seek")
	}
}
