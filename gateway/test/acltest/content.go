package acltest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// content returns the error of a response, or what it shows that both servers have in common.
func (s *session) content(response kmsg.Response) string {
	if r, isOffsets := response.(*kmsg.OffsetFetchResponse); isOffsets { // one topic can fail alone
		return cmp.Or(errorText(r.Groups[0].ErrorCode), s.offsets(r.Groups[0]))
	}
	if failure := s.failure(response); failure != "" {
		return failure
	}
	var shown items
	switch r := response.(type) {
	case *kmsg.MetadataResponse:
		for _, t := range r.Topics {
			if slices.Contains(names, *t.Topic) {
				shown.add("%s:%d:%x", *t.Topic, len(t.Partitions), max(t.AuthorizedOperations, 0))
			}
		}
	case *kmsg.FetchResponse:
		shown.add("records:%t", len(r.Topics[0].Partitions[0].RecordBatches) > 0)
	case *kmsg.ListOffsetsResponse:
		shown.add("%d", r.Topics[0].Partitions[0].Offset)
	case *kmsg.CreateTopicsResponse:
		shown.add("configs:%t%s", len(r.Topics[0].Configs) > 0, errorText(r.Topics[0].ConfigErrorCode))
	case *kmsg.DescribeConfigsResponse:
		for _, config := range r.Resources[0].Configs {
			shown.add("%s", *config.Value)
		}
	case *kmsg.ListGroupsResponse:
		for _, g := range r.Groups {
			shown.add("%s:%s", g.Group, g.GroupState)
		}
	case *kmsg.DescribeGroupsResponse:
		shown.add("%s:%x", r.Groups[0].State, r.Groups[0].AuthorizedOperations)
		for _, m := range r.Groups[0].Members {
			var assignment kmsg.ConsumerMemberAssignment
			require.NoError(s.t, assignment.ReadFrom(m.MemberAssignment))
			for _, t := range assignment.Topics {
				shown.add("%s", t.Topic)
			}
		}
	case *kmsg.ConsumerGroupDescribeResponse:
		for _, m := range r.Groups[0].Members {
			shown.add("%s:%d", m.SubscribedTopics, len(m.Assignment.TopicPartitions))
		}
	case *kmsg.ShareGroupDescribeResponse:
		for _, m := range r.Groups[0].Members {
			shown.add("%s:%d", m.SubscribedTopicNames, len(m.Assignment.TopicPartitions))
		}
	case *kmsg.DescribeShareGroupOffsetsResponse:
		for _, t := range r.Groups[0].Topics {
			shown.add("%s:%d", t.Topic, t.Partitions[0].StartOffset)
		}
	case *kmsg.ListTransactionsResponse:
		for _, state := range r.TransactionStates {
			shown.add("%s", state.TransactionalID)
		}
	case *kmsg.DescribeTransactionsResponse:
		for _, t := range r.TransactionStates[0].Topics {
			shown.add("%s", t.Topic)
		}
	case *kmsg.DescribeLogDirsResponse:
		for _, t := range r.Dirs[0].Topics {
			if slices.Contains(names, t.Topic) {
				shown.add("%s", t.Topic)
			}
		}
	default:
		return ok
	}
	return shown.String()
}

func (s *session) offsets(g kmsg.OffsetFetchResponseGroup) string {
	var shown items
	for _, t := range g.Topics {
		for name, id := range s.ids {
			if id == t.TopicID { // the newest version has no names
				t.Topic = name
			}
		}
		for _, p := range t.Partitions {
			shown.add("%s:%d%s%s", t.Topic, p.Offset, *cmp.Or(p.Metadata, new("")), errorText(p.ErrorCode))
		}
	}
	return shown.String()
}

type items []string

func (list *items) add(format string, args ...any) {
	*list = append(*list, fmt.Sprintf(format, args...))
}

func (list *items) String() string { return strings.Join(slices.Sorted(slices.Values(*list)), ",") }
