package kafka

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"regexp/syntax"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const (
	matchInterval   = 10 * time.Second // between two searches for the topics of a member's pattern
	maxPatternTerms = 20_000           // of a pattern whose repetitions are written out
)

// serverAssignors has the votes of a member that names an assignor. One that names none does not vote.
var serverAssignors = map[string][]uint16{
	"uniform": {protocol.GroupSticky, protocol.GroupRange},
	"range":   {protocol.GroupRange, protocol.GroupSticky},
}

// isConsumer reports whether the member uses the consumer protocol of KIP-848, in which the client chooses its own ID.
func (s subscription) isConsumer() bool { return s.declared.ID != "" }

// namedIndexes returns the positions in s.topics of the topics that the member asked for by name rather than by
// pattern. The coordinator stores them (kafkawire.GroupDetails.Named), so that another gateway can restore the
// subscription. Without a pattern all topics are named, and no list is needed.
func (s subscription) namedIndexes() (indexes []int) {
	if s.declared.Pattern == "" {
		return nil
	}
	for _, topic := range s.named {
		i, _ := slices.BinarySearch(s.topics, topic)
		indexes = append(indexes, i)
	}
	return indexes
}

// namedTopics returns the topics that a member has asked for by name.
func namedTopics(m kafkawire.Member) []string {
	if m.Consumer.Pattern == "" {
		return m.Topics
	}
	return m.Named
}

// consumerSubscription returns the subscription of a member of the consumer protocol. named is sorted.
func (c *conn) consumerSubscription(declared kafkawire.Consumer, named, matched []string) subscription {
	sub := subscription{client: c.clientName(), host: c.host(), session: consumerSession, rebalance: declared.Rebalance,
		flags: protocol.GroupSticky, assignors: serverAssignors[declared.Assignor], declared: declared, named: named}
	sub.topics = slices.Compact(slices.Sorted(slices.Values(slices.Concat(named, matched))))
	if sub.assignors != nil {
		sub.flags = sub.assignors[0]
	}
	return sub
}

// amend returns the subscription old with the changes of a heartbeat, which omits the fields that have not changed. A
// pattern is matched against the existing topics after any change, and otherwise every matchInterval, so that the
// member finds new topics.
func (c *conn) amend(ctx context.Context, old subscription, q *kmsg.ConsumerGroupHeartbeatRequest) (subscription, error) {
	declared, named := old.declared, old.named
	declared.ID = q.MemberID
	declared.Rack = *cmp.Or(q.RackID, &declared.Rack)
	declared.Assignor = *cmp.Or(q.ServerAssignor, &declared.Assignor)
	declared.Pattern = *cmp.Or(q.SubscribedTopicRegex, &declared.Pattern)
	if q.RebalanceTimeoutMillis >= 0 {
		declared.Rebalance = time.Duration(q.RebalanceTimeoutMillis) * time.Millisecond
	}
	if q.SubscribedTopicNames != nil {
		named = validTopics(q.SubscribedTopicNames)
	}
	due := declared.Pattern != "" && time.Since(old.matched) >= matchInterval
	if !due && declared == old.declared && slices.Equal(named, old.named) {
		return old, nil
	}
	matched, err := c.match(ctx, declared.Pattern)
	if err != nil {
		return old, err
	}
	sub := c.consumerSubscription(declared, named, matched)
	sub.matched = time.Now()
	if len(sub.topics) > protocol.MaxGroupTopicsInParts {
		return old, errTooManyTopics
	}
	return sub, nil
}

var errTooManyTopics = refuse(kerr.InvalidRequest, "the member subscribes to more than %d topics", protocol.MaxGroupTopicsInParts)

// match returns the topics whose whole name matches, and that the user may describe and read.
func (c *conn) match(ctx context.Context, pattern string) (topics []string, err error) {
	if pattern == "" {
		return nil, nil
	}
	compiled, err := compilePattern(pattern)
	if err != nil {
		return nil, refuse(kerr.InvalidRegularExpression, "the pattern of topics is invalid: %v", err)
	}
	err = c.describeAll(ctx, func(t adminwire.TopicReplicas) error {
		if compiled.FindString(t.Name) != t.Name || checkTopic(t.Name) != nil {
			return nil
		}
		// Without authentication there is no user, and every topic may be read.
		if c.user != "" {
			rights, err := c.broker.rights(ctx, access.ResourceTopic, t.Name)
			if err != nil || !rights.Has(protocol.RightRead) {
				return err
			}
		}
		if len(topics) == protocol.MaxGroupTopicsInParts {
			return errTooManyTopics
		}
		topics = append(topics, t.Name)
		return nil
	})
	return topics, err
}

var errLargePattern = errors.New("it is too long, or repeats too much")

// compilePattern compiles a member's pattern of topic names, unless that would take too much memory. The expression
// prefers the longest match, so that the caller can test whether a whole name matches.
func compilePattern(pattern string) (*regexp.Regexp, error) {
	if len(pattern) > kafkawire.MaxPattern {
		return nil, errLargePattern
	}
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	if countTerms(parsed) > maxPatternTerms { // package regexp would use up to 128 MiB
		return nil, errLargePattern
	}
	compiled, err := regexp.Compile(pattern)
	if err == nil {
		compiled.Longest()
	}
	return compiled, err
}

// countTerms estimates the size of a regular expression with its repetitions written out, which is what compiling it
// costs. For example, (abc){100} is short but has hundreds of terms.
func countTerms(e *syntax.Regexp) int {
	if e.Op == syntax.OpLiteral {
		return len(e.Rune)
	}
	n := 1
	for _, sub := range e.Sub {
		n += countTerms(sub)
	}
	return n * max(e.Min, e.Max, 1)
}
