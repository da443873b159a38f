package server_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// groupCaller returns a function that sends a request about the group g.
func groupCaller(t *testing.T) func(*peer, protocol.Opcode, kafkawire.GroupCall, protocol.Code) kafkawire.GroupReply {
	return func(p *peer, op protocol.Opcode, q kafkawire.GroupCall, want protocol.Code) (r kafkawire.GroupReply) {
		encoded, err := json.Marshal(q)
		require.NoError(t, err)
		part := txn.Part{Total: uint32(len(encoded)), Data: encoded}
		h, payload := p.call(op, 0, 0, "g", &part)
		require.Equal(t, want, h.Status())
		if want == protocol.OK {
			require.NoError(t, part.Decode(payload))
			require.NoError(t, json.Unmarshal(part.Data, &r))
		}
		return r
	}
}

func TestGroupCallNeedsRightsOnTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		root.create("t")
		outsider := s.withToken("outsider", []access.Rule{on(access.ResourceGroup, "g", protocol.RightRead, protocol.RightDescribe)})
		call := groupCaller(t)
		for _, verb := range []kafkawire.Verb{kafkawire.Commit, kafkawire.Offsets} {
			r := call(outsider, protocol.OpGroupCall, kafkawire.GroupCall{Verb: verb, Offsets: []kafkawire.Offset{{Topic: "t"}}}, protocol.OK)
			require.Equal(t, protocol.Denied, r.Offsets[0].Code)
		}
		join := kafkawire.GroupCall{Verb: kafkawire.Join, Caller: kafkawire.Caller{Member: 1},
			Joining: &kafkawire.Joining{Session: time.Minute, Rebalance: time.Minute, Topics: []string{"t"}, Protocols: []kafkawire.Protocol{{Name: "own", Metadata: []byte("t")}}}}
		call(outsider, protocol.OpGroupCall, join, protocol.Denied)
		call(root, protocol.OpGroupInspect, join, protocol.BadRequest)
		call(root, protocol.OpGroupCall, kafkawire.GroupCall{Verb: kafkawire.Join}, protocol.BadRequest)
		call(root, protocol.OpGroupCall, join, protocol.OK)
		testenv.Sleep(time.Second)
		describe := kafkawire.GroupCall{Verb: kafkawire.Describe}
		call(root, protocol.OpGroupCall, describe, protocol.BadRequest)
		require.NotEmpty(t, call(root, protocol.OpGroupInspect, describe, protocol.OK).Members[0].Metadata)
		require.Empty(t, call(outsider, protocol.OpGroupInspect, describe, protocol.OK).Members[0].Metadata)
	})
}

// An application's assignor can give a member a topic to which it has not subscribed.
func TestAssignmentInAHiddenTopicIsConcealed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, call := startSecured(t), groupCaller(t)
		root := s.as("root")
		root.create("t")
		outsider := s.withToken("outsider", []access.Rule{on(access.ResourceGroup, "g", protocol.RightDescribe),
			{Resource: access.ResourceTopic, Pattern: "t", Rights: access.AllRights, Deny: true}})
		member := kafkawire.Caller{Member: 1}
		call(root, protocol.OpGroupCall, kafkawire.GroupCall{Verb: kafkawire.Join, Caller: member,
			Joining: &kafkawire.Joining{Type: "consumer", Session: time.Minute, Rebalance: time.Minute, Protocols: []kafkawire.Protocol{{Name: "own"}}}}, protocol.OK)
		testenv.Sleep(time.Second)
		member.Generation = call(root, protocol.OpGroupCall, kafkawire.GroupCall{Verb: kafkawire.AwaitJoin, Caller: member}, protocol.OK).Generation
		assignments := map[uint64]kafkawire.MemberAssignment{1: {Assignment: []byte("t"), Partitions: map[string][]int32{"t": {0}}}}
		call(root, protocol.OpGroupCall, kafkawire.GroupCall{Verb: kafkawire.Sync, Caller: member, Assignments: assignments}, protocol.OK)
		for p, shown := range map[*peer]int{root: 1, outsider: 0} {
			require.Len(t, call(p, protocol.OpGroupInspect, kafkawire.GroupCall{Verb: kafkawire.Describe}, protocol.OK).Members[0].Assignment, shown)
			h, payload := p.call(protocol.OpGroupList, 0, 0, "", &protocol.TopicList{})
			require.Equal(t, protocol.OK, h.Status())
			var list protocol.GroupListReply
			require.NoError(t, list.Decode(payload))
			require.EqualValues(t, shown, list.Items[0].Partitions)
		}
	})
}

func TestHiddenTopicOfANativeMemberIsConcealed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, call := startSecured(t), groupCaller(t)
		root, member := s.as("root"), s.as("root")
		root.create("t")
		outsider := s.withToken("outsider", []access.Rule{on(access.ResourceGroup, "g", protocol.RightDescribe)})
		member.must(member.call(protocol.OpGroupJoin, 0, 0, "g", &protocol.GroupJoin{Member: 1, Topics: []string{"t"}}))
		describe := kafkawire.GroupCall{Verb: kafkawire.Describe}
		require.Equal(t, []string{"t"}, call(root, protocol.OpGroupInspect, describe, protocol.OK).Members[0].Topics)
		require.Empty(t, call(outsider, protocol.OpGroupInspect, describe, protocol.OK).Members[0].Topics)
	})
}

func TestGroupRequestsInPartsAreBoundedAndComplete(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		p := s.as("root")
		send := func(want protocol.Code, op protocol.Opcode, group string, m message) {
			t.Helper()
			h, _ := p.call(op, 0, 0, group, m)
			require.Equal(t, want, h.Status())
		}
		send(protocol.TooLarge, protocol.OpGroupCall, "g", &txn.Part{Total: kafkawire.MaxRequest + 1})
		send(protocol.BadRequest, protocol.OpGroupCall, "g", &txn.Part{Total: 1, Data: []byte("{}")})
		for op, group := range map[protocol.Opcode]string{protocol.OpGroupCall: "g", protocol.OpGroupInspect: "h"} { // each needs another right
			send(protocol.OK, protocol.OpGroupInspect, "g", &txn.Part{Total: 2, Data: []byte("{")})
			send(protocol.NotLeader, op, group, &txn.Part{Total: 2, Position: 1, Data: []byte("}")})
		}

		send(protocol.NotLeader, protocol.OpGroupJoin, "g", &protocol.GroupJoin{Member: 1, Flags: protocol.GroupContinues, Topics: []string{"t"}})
		part := &protocol.GroupJoin{Member: 1, Flags: protocol.GroupMore | protocol.GroupReturns, Topics: make([]string, protocol.MaxGroupTopics)}
		for range protocol.MaxGroupTopicsInParts / protocol.MaxGroupTopics {
			send(protocol.OK, protocol.OpGroupJoin, "g", part)
			part.Flags |= protocol.GroupContinues
		}
		send(protocol.TooLarge, protocol.OpGroupJoin, "g", part)

		send(protocol.OK, protocol.OpGroupJoin, "g", &protocol.GroupJoin{Member: 1, Flags: protocol.GroupMore | protocol.GroupReturns, Topics: []string{"unchecked"}})
		send(protocol.OK, protocol.OpGroupJoin, "g", &protocol.GroupJoin{Member: 1, Flags: protocol.GroupContinues})
		p = s.as("root") // one without pushes
		send(protocol.UnknownTopic, protocol.OpTopicDescribe, "unchecked", nil)
	})
}

func TestGroupJoinInPartsNeedsItsRightsUntilTheLastPart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root, read := s.as("root"), on(access.ResourceTopic, "t", protocol.RightRead)
		root.create("t")
		p := s.withToken("reader", []access.Rule{on(access.ResourceGroup, "g", protocol.RightRead), read})
		p.must(p.call(protocol.OpGroupJoin, 0, 0, "g", &protocol.GroupJoin{Member: 1, Flags: protocol.GroupMore, Topics: []string{"t"}}))
		read.Name = "reader"
		root.must(root.call(protocol.OpRuleChange, 0, 0, "", changeOf(access.Delete, read)))
		h, _ := p.call(protocol.OpGroupJoin, 0, 0, "g", &protocol.GroupJoin{Member: 1, Flags: protocol.GroupContinues})
		require.Equal(t, protocol.Denied, h.Status())
	})
}

// Reading a topic needs no right on the groups that commit in it.
func TestReadersDoNotGetCommitMetadata(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startSecured(t).as("root")
		p.create("t")
		handle := p.open("t", 0).Handle
		p.publish(handle, protocol.LevelDurable, "before")
		commit, err := json.Marshal(kafkawire.GroupCall{Verb: kafkawire.Commit, Offsets: []kafkawire.Offset{{Topic: "t", Offset: 1, Metadata: []byte("private")}}})
		require.NoError(t, err)
		reply := p.must(p.call(protocol.OpGroupCall, 0, 0, "g", &txn.Part{Total: uint32(len(commit)), Data: commit}))
		require.Contains(t, string(reply), `{"offsets":[{}]}`)
		p.publish(handle, protocol.LevelDurable, "after")

		p.subscribe(handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20})
		_, runs := p.collect(0, 2)
		for _, run := range runs {
			for _, f := range run.frames {
				require.NotContains(t, string(f), "private")
			}
		}
	})
}
