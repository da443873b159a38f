package kafka

import (
	"cmp"
	"context"
	"errors"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// The feature that tells clients of share groups. Version 2 would promise Kafka's dead-letter configs.
const (
	shareFeature = "share.version"
	shareVersion = 1
)

var errNotShareGroup = refuse(kerr.GroupIDNotFound, "the group is a consumer group, not a share group")

// checkShareGroup refuses a name that no share group can have.
func checkShareGroup(name string) error {
	if !utf8.ValidString(name) {
		return refuse(kerr.InvalidGroupID, "the group ID is not UTF-8")
	}
	return checkGroup(name)
}

// callShare is callGroup for a verb of share groups. It checks the group's name, and translates the outcomes
// that only these verbs have.
func (c *conn) callShare(ctx context.Context, verb kafkawire.Verb, group string, q kafkawire.ShareRequest) (kafkawire.ShareReply, error) {
	// A list names no group.
	if err := checkShareGroup(group); err != nil && verb != kafkawire.ShareList {
		return kafkawire.ShareReply{}, err
	}
	r, err := c.callGroup(ctx, group, kafkawire.GroupCall{Verb: verb, Sharing: &q})
	switch r.Outcome {
	case kafkawire.OldGeneration:
		err = kerr.FencedMemberEpoch
	case kafkawire.ConsumerGroup:
		err = errNotShareGroup
	case kafkawire.ShareGroup:
		err = errShareGroup
	case kafkawire.NotEmpty:
		err = kerr.NonEmptyGroup
	}
	return r.Sharing, err
}

// inspectShare describes a share group, which need not exist.
func (c *conn) inspectShare(ctx context.Context, group string) (kafkawire.ShareReply, error) {
	return c.callShare(ctx, kafkawire.ShareDescribe, group, kafkawire.ShareRequest{})
}

// findShare describes a share group that must exist.
func (c *conn) findShare(ctx context.Context, group string) (kafkawire.ShareReply, error) {
	g, err := c.inspectShare(ctx, group)
	if err == nil && !g.Exists() {
		err = refuse(kerr.GroupIDNotFound, "share group %s does not exist", group)
	}
	return g, err
}

// listShares returns all pages of a list. It is empty for a user who may describe no group.
func (c *conn) listShares(ctx context.Context, q kafkawire.ShareRequest) (all []kafkawire.ShareSummary, err error) {
	for {
		page, err := c.callShare(ctx, kafkawire.ShareList, "", q)
		if errors.Is(err, protocol.Denied) {
			return nil, nil
		}
		if err := cmp.Or(err, c.request.reserveItems(ctx, len(page.Groups), 0)); err != nil {
			return nil, err
		}
		all = append(all, page.Groups...)
		if !page.More || len(page.Groups) == 0 {
			return all, nil
		}
		q.After = all[len(all)-1].Name
	}
}

// partitionNumbers returns all partitions of a topic, for a response.
func (c *conn) partitionNumbers(ctx context.Context, t kafkawire.ShareTopic) ([]int32, error) {
	const numberSize = 4
	if err := c.request.reserveItems(ctx, 1, len(t.Name)+numberSize*int(t.Partitions)); err != nil {
		return nil, err
	}
	numbers := make([]int32, t.Partitions)
	for i := range numbers {
		numbers[i] = int32(i)
	}
	return numbers, nil
}
