package kafka

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The member keeps the partition and its epoch, so only the gateway's check of the generation can refuse the commit.
func TestCommitOfAnOldGenerationIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.createTopic("payments", 1)
		g.publish()
		old := g.socket().ask(joinRequest(g.name, nil, "orders")).(*kmsg.JoinGroupResponse)
		again := joinRequest(g.name, nil, "orders", "payments")
		again.MemberID = old.MemberID
		next := g.socket().ask(again).(*kmsg.JoinGroupResponse)
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(old, nil))
		require.EqualValues(t, uint64(protocol.NoStop), g.describe().Partitions[0].Committed)
		require.NoError(t, g.commitAs(next, nil))
		require.EqualValues(t, 1, g.describe().Partitions[0].Committed)
	})
}

func TestCommitOfAnotherMembersPartitionIsAcknowledgedAndDropped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, new("a"), "orders"))
		other := direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, new("b"), "orders"))
		require.NoError(t, g.commitAs(other, nil))
		require.EqualValues(t, uint64(protocol.NoStop), g.describe().Partitions[0].Committed)
	})
}

// No owner would make up for this commit if it were dropped.
func TestCommitInATopicThatTheMemberHasLeftIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.createTopic("payments", 1)
		g.publish()
		again := joinRequest(g.name, nil, "payments")
		again.MemberID = g.socket().ask(joinRequest(g.name, nil, "orders")).(*kmsg.JoinGroupResponse).MemberID
		next := g.socket().ask(again).(*kmsg.JoinGroupResponse)
		require.Zero(t, next.ErrorCode)
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(next, nil))
	})
}

func TestCommitMetadataSurvivesAndBelongsToItsOffset(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 3)
			g.publish()
			admin, text := kadm.NewClient(g.writer), "\xff\x00"+strings.Repeat("é", 2000)
			commit := func(partition int32, metadata string) {
				var o kadm.Offsets
				o.Add(kadm.Offset{Topic: "orders", Partition: partition, At: 1, Metadata: metadata})
				require.NoError(t, admin.CommitAllOffsets(t.Context(), g.name, o))
			}
			for p := range int32(3) {
				commit(p, text)
			}
			require.NoError(t, g.native.CommitGroup(t.Context(), g.name, "orders", map[uint32]uint64{1: 1}))
			for _, to := range []uint64{0, 1} {
				_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Partition: 2, Position: protocol.At(to)}}, false)
				require.NoError(t, err)
			}
			check := func() {
				found, err := admin.FetchOffsets(t.Context(), g.name)
				require.NoError(t, err)
				o := found["orders"]
				require.Equal(t, []string{text, "", ""}, []string{o[0].Metadata, o[1].Metadata, o[2].Metadata})
			}
			check()
			if g.cluster != nil {
				g.cluster.Leader("orders", 0).Kill()
				testenv.Sleep(10 * time.Second)
				check()
				return
			}
			for _, crash := range []bool{true, false} { // from the log, and from a checkpoint
				g.broker.Restart(crash)
				check()
			}
		})
	}
}
