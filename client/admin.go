package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Broker returns the broker's name, version and limits from its last HELLO response. It fails only if no
// connection can be made.
func (c *Client) Broker(ctx context.Context) (protocol.HelloReply, error) {
	return c.link.Broker(ctx)
}

// Ping measures one round trip on the shared connection.
func (c *Client) Ping(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, c.peer.RequestTimeout)
	defer cancel()
	cn, err := c.link.Conn(ctx)
	if err != nil {
		return 0, fmt.Errorf("client: ping: %w", err)
	}
	since := time.Now()
	if _, _, err := cn.Ping().Wait(ctx); err != nil {
		return 0, fmt.Errorf("client: ping: %w", err)
	}
	return time.Since(since), nil
}

// CreateTopic creates a topic. Omitted settings take the broker's defaults. With ifMissing, an existing
// topic is returned unchanged.
//
// A protocol.Setting is a bare number, and durations are in milliseconds. Build the settings with
// TopicSettings, or use EnsureTopic.
func (c *Client) CreateTopic(ctx context.Context, name string, settings protocol.TopicSettings, ifMissing bool) (protocol.TopicInfo, error) {
	if err := protocol.ValidClientTopic(name); err != nil {
		return protocol.TopicInfo{}, err
	}
	if err := settingrules.KnownTopicSettings(settings).Check(); err != nil {
		return protocol.TopicInfo{}, err
	}
	if err := settingrules.CheckLimits(nil, settings); err != nil {
		return protocol.TopicInfo{}, err
	}
	c.warnOfNanoseconds(name, settings)
	payload := settings.AppendTo(nil)
	// Both attempts share one sender, so that the second supersedes the first.
	attempts := binding.NewSender(ctx, protocol.OpTopicCreate, 0, payload).Share(ctx)
	info, err := c.topicInfo(attempts, protocol.OpTopicCreate, name, payload)
	if !ifMissing {
		return info, err
	}
	// With ifMissing a repeat is harmless: it creates the topic or finds it.
	repeated := errors.Is(err, protocol.UnknownOutcome)
	if repeated {
		info, err = c.topicInfo(attempts, protocol.OpTopicCreate, name, payload)
		err = rpc.UnknownOutcome(err) // a refusal of the second attempt says nothing about the first
	}
	// If the topic exists already, compare its settings with the requested ones.
	if !errors.Is(err, protocol.Exists) {
		return info, err
	}
	info, err = c.DescribeTopic(ctx, name)
	if repeated {
		err = rpc.UnknownOutcome(err)
	}
	if err != nil {
		return info, err
	}
	// The topic has a newer revision of the settings, so a difference is expected.
	if compared := settingrules.CompareTopicRevision(settings, info.Settings); compared.Outdated() {
		c.warnIfOutdated(compared, "topic", name)
		return info, nil
	}
	if err := settingrules.CheckLimits(info.Settings, settings); err != nil {
		return info, err
	}
	for _, s := range settings {
		if v, differs := settingrules.TopicDiffers(info.Settings, s); differs {
			what := fmt.Sprint("setting ", s.ID)
			if spec := s.ID.Spec(); spec != nil {
				what = spec.Name
			}
			return info, fmt.Errorf("%w: %s has %s = %d, not the requested %d", ErrTopicDiffers, name, what, v, s.Value)
		}
	}
	return info, nil
}

// AlterTopic changes the settings named; the others keep their values. Build them with TopicSettings.
func (c *Client) AlterTopic(ctx context.Context, name string, settings protocol.TopicSettings) (protocol.TopicInfo, error) {
	return c.alterTopic(ctx, name, settings, settingrules.ReorderNone)
}

// AlterTopicAllowingReorder is AlterTopic for a change of partitions or key_hash that the broker would refuse to protect
// the order of keys. Groups and queues may then get a key's later messages before or together with its earlier ones.
func (c *Client) AlterTopicAllowingReorder(ctx context.Context, name string, settings protocol.TopicSettings) (protocol.TopicInfo, error) {
	return c.alterTopic(ctx, name, settings, settingrules.ReorderAll)
}

func (c *Client) alterTopic(ctx context.Context, name string, settings protocol.TopicSettings, accepted settingrules.Reordering) (protocol.TopicInfo, error) {
	if err := settingrules.KnownTopicSettings(settings).Check(); err != nil {
		return protocol.TopicInfo{}, err
	}
	if err := protocol.ValidTopic(name); err != nil {
		return protocol.TopicInfo{}, err
	}
	if err := c.checkLimits(ctx, name, settings); err != nil {
		return protocol.TopicInfo{}, err
	}
	c.warnOfNanoseconds(name, settings)
	var info protocol.TopicInfo
	reply, err := c.link.Request(ctx, protocol.OpTopicAlter, uint16(accepted), name, settings.AppendTo(nil))
	if err == nil {
		err = info.Decode(reply)
	}
	c.warnIfOutdated(settingrules.CompareTopicRevision(settings, info.Settings), "topic", name)
	return info, err
}

// checkLimits refuses changes that set a limit which the topic would never apply.
func (c *Client) checkLimits(ctx context.Context, name string, changes protocol.TopicSettings) error {
	var before protocol.TopicSettings
	if settingrules.LimitsDependOnTopic(changes) {
		// A lower limit may be what a troubled topic needs, so the change is tried even if the topic cannot be described.
		if info, err := c.DescribeTopic(ctx, name); err == nil {
			before = info.Settings
		}
	}
	return settingrules.CheckLimits(before, changes)
}

// DeleteTopic removes a topic with all of its records. See ForceDeleteTopic for a refusal because of transactions.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	if err := protocol.ValidTopic(name); err != nil {
		return err
	}
	return c.link.Ask(ctx, protocol.OpTopicDelete, name, nil, nil)
}

// ForceDeleteTopic is DeleteTopic, but discards the messages of transactions that have not reached other topics. Use it
// for a topic that has lost a partition for good.
func (c *Client) ForceDeleteTopic(ctx context.Context, name string) error {
	if err := protocol.ValidTopic(name); err != nil {
		return err
	}
	_, err := c.link.Request(ctx, protocol.OpTopicDelete, protocol.DeleteForce, name, nil)
	return err
}

// DescribeTopic returns a topic's settings and where its partitions begin and end.
func (c *Client) DescribeTopic(ctx context.Context, name string) (protocol.TopicInfo, error) {
	return c.topicInfo(ctx, protocol.OpTopicDescribe, name, nil)
}

// topicInfo sends a request whose response is a TopicInfo.
func (c *Client) topicInfo(ctx context.Context, op protocol.Opcode, name string, payload []byte) (info protocol.TopicInfo, err error) {
	if err := protocol.ValidTopic(name); err != nil {
		return info, err
	}
	reply, err := c.request(ctx, op, name, payload)
	if err == nil {
		err = info.Decode(reply)
	}
	return info, err
}

// Topics lists all topics by name. An error is yielded last.
func (c *Client) Topics(ctx context.Context) iter.Seq2[protocol.TopicSummary, error] {
	name := func(t protocol.TopicSummary) string { return t.Name }
	return listAfter(protocol.OpTopicList, "", name, func(after string) ([]protocol.TopicSummary, bool, error) {
		var page protocol.TopicListReply
		err := c.link.Ask(ctx, protocol.OpTopicList, "", &protocol.TopicList{After: after}, &page)
		return page.Items, page.More, err
	})
}

// Offsets resolves a position in the given partitions of a topic, in the given order, or in all of them if
// none is given.
func (c *Client) Offsets(ctx context.Context, topic string, pos protocol.Position, partitions ...uint32) ([]protocol.PartitionOffsets, error) {
	return c.offsets(ctx, topic, 0, pos, partitions)
}

// offsets implements Offsets and OffsetsWithDeleted, which differ only in the flags of the request.
func (c *Client) offsets(ctx context.Context, topic string, flags uint16, pos protocol.Position, partitions []uint32) ([]protocol.PartitionOffsets, error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return nil, err
	}
	if len(partitions) == 0 {
		info, err := c.DescribeTopic(ctx, topic)
		if err != nil {
			return nil, err
		}
		for n := range info.Partitions {
			partitions = append(partitions, uint32(n))
		}
	}
	var ask protocol.Offsets
	for _, n := range partitions {
		ask.Items = append(ask.Items, protocol.OffsetsItem{Partition: n, Position: pos})
	}
	if n := len(ask.Items); n > protocol.MaxPartitions {
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "partitions of one request", Actual: uint64(n), Limit: protocol.MaxPartitions, Setting: "partitions_per_topic"}
	}
	reply, err := c.link.Request(ctx, protocol.OpOffsets, flags, topic, ask.AppendTo(nil))
	if err != nil {
		return nil, err
	}
	var m protocol.OffsetsReply
	err = m.Decode(reply)
	return m.Items, err
}

// Stats returns the broker's counters.
func (c *Client) Stats(ctx context.Context) (protocol.Stats, error) {
	var m protocol.Stats
	err := c.link.Ask(ctx, protocol.OpStats, "", nil, &m)
	return m, err
}

// Backlog measures a topic's backlog as max_backlog counts it, also if the topic has no limit.
func (c *Client) Backlog(ctx context.Context, topic string) (b protocol.Backlog, err error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return b, err
	}
	reply, err := c.link.Request(ctx, protocol.OpTopicBacklog, 0, topic, nil)
	if err == nil {
		err = b.Decode(reply)
	}
	return b, err
}

// listAfter yields the items of a sorted list whose keys follow start, and an error last. fetch uses the request op to
// get the page that follows a key, and reports whether there are more pages.
func listAfter[Item any, Key cmp.Ordered](op protocol.Opcode, start Key, keyOf func(Item) Key, fetch func(after Key) ([]Item, bool, error)) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		after := start // each loop over the iterator begins again
		for {
			items, more, err := fetch(after)
			advances := len(items) > 0 && keyOf(items[len(items)-1]) > after
			if err == nil && more && !advances {
				err = pagingStuck(op)
			}
			if err != nil {
				var none Item
				yield(none, err)
				return
			}
			for _, item := range items {
				after = keyOf(item)
				if !yield(item, nil) {
					return
				}
			}
			if !more {
				return
			}
		}
	}
}

// pagingStuck returns the error for a page that announces more pages but does not advance.
func pagingStuck(op protocol.Opcode) error {
	return &protocol.Error{Code: protocol.BadFrame, Detail: op.String() + ": a page announces more pages but does not advance"}
}
