package letters

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestALetterIsRecognisedByItsSourceAlone(t *testing.T) {
	s := LetterSource{Topic: "orders", Partition: 3, Subscription: "mailer", Generation: 7}
	var own protocol.Headers
	for _, h := range [][2]string{{"trace", "t"}, {"x-mine", "m"}, {jobwire.HeaderOriginOffset, "999"}, {jobwire.HeaderDeadReason, "before"}} {
		var err error
		own, err = own.Append(h[0], []byte(h[1]))
		require.NoError(t, err)
	}
	h := s.Headers(&queue.Dying{Offset: 42, Attempts: 2, Reason: "rejected: no such user"}, 1, own)
	offset, mine := s.Offset(h)
	require.True(t, mine)
	require.Equal(t, uint64(42), offset)
	for name, want := range map[string]string{"trace": "t", "x-mine": "m", jobwire.HeaderDeadReason: "rejected", jobwire.HeaderDeadError: "no such user", jobwire.HeaderDeadAt: "1970-01-01T00:00:00.000000001Z"} {
		got, ok := h.Get(name)
		require.True(t, ok, name)
		require.Equal(t, want, string(got), name)
	}
	_, ok := h.Get(jobwire.HeaderLastHolder)
	require.False(t, ok, "what is not known has no header")
	for _, other := range []LetterSource{{Topic: "order", Partition: 3, Generation: 7}, {Topic: "orders", Partition: 4, Generation: 7}, {Topic: "orders", Partition: 3, Generation: 8}} {
		_, mine := other.Offset(h)
		require.False(t, mine, other)
	}
}

func TestAMarkHoldsInItsTopicAndPartitionOnly(t *testing.T) {
	const topic, offset = 0xABCDEF123456, 123_456_789_012
	places := func(topic uint64, partitions int, source uint32, mark uint64) map[uint32]uint64 {
		from := map[uint32]uint64{}
		Ranges(from, topic, partitions, source, mark)
		return from
	}
	at := map[uint32]uint64{1023: offset}
	require.Equal(t, at, places(topic, protocol.MaxPartitions, 1023, Mark(topic, 1023, offset)))
	require.Equal(t, map[uint32]uint64{1: offset}, places(topic, 2, 5, Mark(topic, 1, offset)))
	require.Equal(t, map[uint32]uint64{0: 0}, places(topic+1, 1, 7, Mark(topic, 0, offset)), "another topic")
	require.Equal(t, map[uint32]uint64{0: 0, 1: 0}, places(topic, 2, 7, 0), "there was none, and it may have been raised since")
	require.Equal(t, map[uint32]uint64{0: offset, 1: 0, 3: 0}, places(topic, 4, 3, Mark(topic, 0, offset)), "raised from 1 or 3 to 4")

	from := places(topic, 2, 5, Mark(topic, 1, 50))
	Ranges(from, topic, 2, 5, Mark(topic, 1, 70))
	Ranges(from, topic, 2, 5, Mark(topic, 1, 40))
	require.Equal(t, map[uint32]uint64{1: 40}, from)
}

func TestAGroupsLongErrorStaysARejection(t *testing.T) {
	text := strings.Repeat("x", protocol.MaxReason) + "\n  ^\nTypeError: no total\n    at f"
	reason := dyingOf(&protocol.GroupDeadLetters{Items: []protocol.GroupLetter{{Error: text}}}, 0)[0].Reason
	require.Regexp(t, "^rejected: TypeError: no total\n", reason)
	require.LessOrEqual(t, len(reason), protocol.MaxReason)
}
