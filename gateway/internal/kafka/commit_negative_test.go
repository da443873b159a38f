package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestNegativeCommitsResetAGroup(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			e.publish(client.Message{}, client.Message{}, client.Message{})
			e.deleteBefore(1)
			s := e.socket()
			joined := s.ask(joinRequest("joined", nil, "orders")).(*kmsg.JoinGroupResponse)
			for group, m := range map[string]*kmsg.JoinGroupResponse{"joined": joined, "manual": {Generation: -1}} {
				for _, step := range []struct{ commit, kafka, native int64 }{{-1, -1, -1}, {2, 2, 2}, {-1, -1, 2}, {2, 2, 2}, {-1001, -1, 2}, {-2, 1, 1}} {
					r := s.ask(&kmsg.OffsetCommitRequest{Version: 2, Group: group, MemberID: m.MemberID, Generation: m.Generation,
						Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: step.commit}}}}})
					require.Zero(t, r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
					r = s.ask(&kmsg.OffsetFetchRequest{Version: 2, Group: group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}})
					got := r.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
					require.Equal(t, step.kafka, got.Offset)
					require.Empty(t, *got.Metadata)
					stored, err := e.connect().committed(t.Context(), group, "orders", nil)
					require.NoError(t, err)
					require.Equal(t, step.native, int64(stored[0].Committed))
				}
			}
		})
	}
}

func TestASeekToTheSameOffsetReplacesANegativeCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		e.publish(client.Message{}, client.Message{})
		s := e.socket()
		for _, offset := range []int64{1, -1} {
			s.ask(&kmsg.OffsetCommitRequest{Version: 2, Group: "g", Generation: -1,
				Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}}}})
		}
		committed := func() int64 {
			r := s.ask(&kmsg.OffsetFetchRequest{Version: 2, Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}})
			return r.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].Offset
		}
		require.EqualValues(t, -1, committed())
		_, err := e.native.SeekGroup(t.Context(), "g", "orders", []protocol.OffsetsItem{{Position: protocol.At(1)}}, false)
		require.NoError(t, err)
		require.EqualValues(t, 1, committed())
		e.cluster.Transfer("orders", 0, e.cluster.Others(e.cluster.Leader("orders", 0))[0])
		require.EqualValues(t, 1, committed(), "after a replay")
	})
}
