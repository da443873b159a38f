package kafka

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/test/testenv"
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

// commitOf returns a commit of the group billing in partition 0 of orders, without membership. Each offset has the
// metadata "text".
func commitOf(offsets ...int64) *kmsg.OffsetCommitRequest {
	topic := kmsg.OffsetCommitRequestTopic{Topic: "orders"}
	for _, offset := range offsets {
		topic.Partitions = append(topic.Partitions, kmsg.OffsetCommitRequestTopicPartition{Offset: offset, Metadata: new("text")})
	}
	return &kmsg.OffsetCommitRequest{Version: 9, Group: "billing", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{topic}}
}

// sendCommit returns the errors of all partitions.
func (e *env) sendCommit(q *kmsg.OffsetCommitRequest) (err error) {
	for _, p := range e.socket().ask(q).(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
		err = errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
	}
	return err
}

// committers prepare each kind of client that can commit, and return its member ID and generation.
var committers = map[string]func(g *team) (string, int32){
	"without membership": func(*team) (string, int32) { return "", -1 },
	"after the last member": func(g *team) (string, int32) {
		m := g.raw("gone")
		m.receives()
		m.epoch = -1
		require.NoError(g.t, m.beat())
		return "", -1
	},
	"standard assignor": func(g *team) (string, int32) {
		q := joinRequest(g.name, nil, "orders")
		q.SessionTimeoutMillis = 45_000
		m := g.socket().ask(q).(*kmsg.JoinGroupResponse)
		return m.MemberID, m.Generation
	},
	"custom assignor": func(g *team) (string, int32) {
		m := g.socket().ask(workerJoin(g.name, nil)).(*kmsg.JoinGroupResponse)
		g.socket().ask(&kmsg.SyncGroupRequest{Group: g.name, MemberID: m.MemberID, Generation: m.Generation})
		return m.MemberID, m.Generation
	},
	"consumer protocol": func(g *team) (string, int32) {
		m := g.raw("one")
		m.receives()
		return m.id, m.epoch
	},
}

func TestACommitBeyondTheEndIsReadBackAndKeepsTheNativeOffset(t *testing.T) {
	steps := []struct{ commit, native int64 }{{9, 1}, {2, 2}, {4, 2}, {math.MaxInt64, 2}, {-1, 2}, {4, 2}, {3, 3}}
	for name, join := range committers {
		for _, inTransaction := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", transaction ", inTransaction), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					g := startCluster(t, 2).team("billing", 1)
					g.env.publish(client.Message{}, client.Message{}, client.Message{})
					g.deleteBefore(1)
					producer := g.rawProducer("shop", implicit)
					member, generation := join(g)
					for _, step := range steps {
						if inTransaction {
							require.NoError(t, producer.hold(member, generation, step.commit))
							require.NoError(t, producer.finish(true))
						} else {
							q := commitOf(step.commit)
							q.MemberID, q.Generation = member, generation
							require.NoError(t, g.sendCommit(q))
						}
						require.Equal(t, fmt.Sprint(step.commit, " text"), g.offsetOfBilling(true))
						p := g.describe().Partitions[0]
						require.Equal(t, []int64{step.native, 3 - step.native}, []int64{int64(p.Committed), int64(p.Lag)}, "after %d", step.commit)
					}
				})
			})
		}
	}
}

func TestAGoMemberSkipsNothingAfterACommitBeyondTheEnd(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 1)
			g.publish()
			require.NoError(t, g.sendCommit(commitOf(3)))
			for range 4 {
				g.publish()
			}
			if g.cluster == nil {
				g.broker.Restart(true)
			} else {
				g.cluster.Leader("orders", 0).Kill()
				testenv.Sleep(10 * time.Second)
			}
			require.Equal(t, "3 text", g.offsetOfBilling(false))
			leave := g.joinNative()
			g.flow()
			leave()
			require.NotContains(t, g.offsetOfBilling(false), "text", "the member's commit replaces the mark")
		})
	}
}

func TestAKafkaMemberStartsAtACommitBeyondTheEndOrResets(t *testing.T) {
	for published, want := range map[int][]string{2: {"0", "1"}, 5: {"3", "4"}} {
		testenv.Run(t, func(t *testing.T) {
			g := start(t).team("billing", 1)
			g.publish()
			require.NoError(t, g.sendCommit(commitOf(1)))
			require.NoError(t, g.sendCommit(commitOf(3)))
			for len(g.sent) < published {
				g.publish()
			}
			g.join("a", kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
			g.await("two messages", func() bool { return len(g.read) >= 2 })
			require.Equal(t, want, g.read)
		})
	}
}

func TestTheLastOffsetOfAPartitionCountsIfOneIsBeyondTheEnd(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		member, generation := committers["standard assignor"](g)
		for _, offsets := range [][]int64{{5, 1}, {1, 5}, {6, 7}} {
			q := commitOf(offsets...)
			q.MemberID, q.Generation = member, generation
			for i := range offsets { // without metadata, each offset gets a result of its own
				q.Topics[0].Partitions[i].Metadata = nil
			}
			require.NoError(t, g.sendCommit(q))
			require.Equal(t, fmt.Sprint(offsets[1]), g.offsetOfBilling(false))
		}
	})
}

func TestATransactionMarksOnlyItsOffsetsBeyondTheEnd(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		offsets := []int64{1, 7, 1, 1, 8}
		g := e.team("billing", len(offsets))
		g.publish()
		p := e.rawProducer("shop", d)
		for _, commit := range []bool{false, true} {
			require.NoError(t, p.addOffsets(g.name))
			q := p.offsetRequest("", -1, 0)
			q.Topics[0].Partitions = nil
			for n, offset := range offsets {
				q.Topics[0].Partitions = append(q.Topics[0].Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{Partition: int32(n), Offset: offset})
			}
			for _, result := range p.ask(q).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions {
				require.Zero(t, result.ErrorCode)
			}
			testenv.Sleep(time.Second)
			before, err := kadm.NewClient(g.writer).FetchOffsets(t.Context(), g.name)
			require.NoError(t, err)
			require.Empty(t, before, "nothing has committed yet")
			require.NoError(t, p.finish(commit))
		}
		testenv.Sleep(time.Second)
		found, err := kadm.NewClient(g.writer).FetchOffsets(t.Context(), g.name)
		require.NoError(t, err)
		var kafka, native []int64
		for _, partition := range g.describe().Partitions {
			kafka, native = append(kafka, found["orders"][int32(partition.Partition)].At), append(native, int64(partition.Committed))
		}
		require.Equal(t, offsets, kafka)
		require.Equal(t, []int64{1, 0, 1, 1, 0}, native)
	})
}

func TestACommitBeyondTheEndNeedsOnlyTheRightsOfACommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.allow("orders", protocol.RightRead)
		e.allowGroup("billing")
		q := commitOf(5)
		r, err := q.RequestWith(t.Context(), e.franz(withSCRAM("ann", annsPassword), kgo.MaxVersions(kversion.V3_0_0())))
		require.NoError(t, err)
		require.Zero(t, r.Topics[0].Partitions[0].ErrorCode)
	})
}

func TestACommitBeyondTheEndIsRefusedIfItsMarkCannotBeStored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const room = kafkawire.MaxMetadata - 64 // as docs/reference/limits.md says
		g := start(t).team("billing", 1)
		q, text := commitOf(math.MaxInt64), strings.Repeat("x", room)
		q.Topics[0].Partitions[0].Metadata = &text
		require.NoError(t, g.sendCommit(q))
		want := fmt.Sprint(math.MaxInt64, " ", text)

		q = commitOf(5)
		q.Topics[0].Partitions[0].Metadata = new(strings.Repeat("x", kafkawire.MaxMetadata))
		require.ErrorIs(t, g.sendCommit(q), kerr.OffsetMetadataTooLarge)
		require.Equal(t, want, g.offsetOfBilling(false))
	})
}

func TestACommitBeyondTheEndIsLoggedAndLastsUntilASeek(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		logged := e.recordLog()
		e.createTopic("orders", 1)
		require.NoError(t, e.sendCommit(commitOf(0)))
		require.Zero(t, logged("beyond the end"))
		require.NoError(t, e.sendCommit(commitOf(5)))
		require.Equal(t, 1, logged("offset 5 of orders/0"))
		_, err := e.native.SeekGroup(t.Context(), "billing", "orders", []protocol.OffsetsItem{{Position: protocol.At(0)}}, false)
		require.NoError(t, err)
		require.Equal(t, "0", e.offsetOfBilling(false))
	})
}

func TestACommitBeyondTheEndCanBeRepeatedIfTheNativeOffsetCannotBeRead(t *testing.T) {
	for _, request := range []string{"COMMITTED", "OPEN"} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.createTopic("orders", 1)
			e.broker.Fail(request, 1<<30, protocol.Timeout)
			require.ErrorIs(t, e.sendCommit(commitOf(5)), kerr.NotCoordinator, request)
			e.broker.Fail(request, 0, protocol.Timeout)
			require.Equal(t, "-1", e.offsetOfBilling(false))
			require.NoError(t, e.sendCommit(commitOf(5)))
		})
	}
}

// Whichever comes first, the seek or the commit, native readers must continue where the seek has put them.
func TestAMarkedCommitDoesNotUndoASeek(t *testing.T) {
	const roundTrip = 10 * time.Millisecond
	for _, offset := range []int64{9, -1} {
		testenv.Run(t, func(t *testing.T) {
			g := start(t).team("billing", 1)
			g.env.publish(client.Message{}, client.Message{})
			committers["after the last member"](g)
			var network testenv.LateAnswers
			g.gateways[0].config.Broker = upstream.New(upstream.Config{Addr: g.broker.Addr(), Dial: network.Dialer(g.broker.Dial)})
			g.gateways[0].restart()
			s := g.socket()
			for answers, ended := 0, false; !ended; answers++ {
				require.NoError(t, g.sendCommit(commitOf(2)))
				network.Hold(roundTrip)
				code := make(chan int16, 1)
				go func() { code <- s.ask(commitOf(offset)).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode }()
				// Each new hold lets through only the answer that is already waiting.
				testenv.Sleep(roundTrip / 2)
				for range answers {
					network.Hold(roundTrip * 3 / 2)
					testenv.Sleep(roundTrip)
				}
				ended = len(code) > 0
				_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Position: protocol.At(0)}}, false)
				require.NoError(t, err)
				require.Contains(t, []int16{0, kerr.NotCoordinator.Code}, <-code)
				require.Zero(t, g.describe().Partitions[0].Committed, "a commit of %d with a seek after %d answers", offset, answers)
			}
		})
	}
}

func TestACommitBeyondTheEndOutlivesItsGatewayButNotItsGroupOrTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		e.createTopic("orders", 1)
		admin := kadm.NewClient(e.franz())
		var offsets kadm.Offsets
		offsets.Add(kadm.Offset{Topic: "orders", At: 5, Metadata: "text"})
		require.NoError(t, admin.CommitAllOffsets(t.Context(), "billing", offsets))
		for range e.gateways {
			e.gateways[0].restart()
			require.Equal(t, "5 text", e.offsetOfBilling(false))
			slices.Reverse(e.gateways)
		}

		for name, remove := range map[string]func(){
			"group": func() {
				r := e.socket().ask(&kmsg.DeleteGroupsRequest{Groups: []string{"billing"}}).(*kmsg.DeleteGroupsResponse)
				require.Zero(t, r.Groups[0].ErrorCode)
			},
			"topic": func() {
				require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
				e.createTopic("orders", 1)
			},
		} {
			require.NoError(t, e.sendCommit(commitOf(5)))
			remove()
			require.Equal(t, "-1", e.offsetOfBilling(false), name)
			// The mark named the native offset 0, and must not return with it.
			_, err := e.native.SeekGroup(t.Context(), "billing", "orders", []protocol.OffsetsItem{{Position: protocol.At(0)}}, false)
			require.NoError(t, err)
			require.Equal(t, "0", e.offsetOfBilling(false), name)
		}
	})
}

// The marks are stored, so later releases must read these bytes.
func TestStoredMarks(t *testing.T) {
	for stored, want := range map[string]string{
		"millrace-offset(2)=9;text":               "9 text",
		"millrace-offset(2)=9;a;b":                "9 a;b",
		"\xffkafka-no-offset\xfftext":             "-1 text",
		"millrace-offset(1)=9;text":               "2 millrace-offset(1)=9;text", // a client of a released gateway has sent it back
		"millrace-offset(2)=9":                    "2 millrace-offset(2)=9",
		"millrace-offset(2)=9223372036854775808;": "2 millrace-offset(2)=9223372036854775808;",
		"9;text": "2 9;text",
	} {
		var p position
		p.setStored(2, []byte(stored))
		require.Equal(t, want, fmt.Sprintf("%d %s", int64(p.Offset.Offset), p.Metadata))
	}
}
