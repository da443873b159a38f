package kafka

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var errAssignment = refuse(kerr.InvalidReplicaAssignment, "millrace places replicas itself")

var errNamedTwice = refuse(kerr.InvalidRequest, "the request names the topic twice")

// distinct iterates over the items of a request, and yields only the first item with each key. The second value is
// errNamedTwice if the key occurs again, and otherwise nil. Handlers that change something refuse such an item, and
// those that only describe ignore the error.
func distinct[T any, K comparable](items []T, key func(T) K) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		counts := map[K]int{}
		for _, item := range items {
			counts[key(item)]++
		}
		for _, item := range items {
			n := counts[key(item)]
			delete(counts, key(item))
			var err error
			if n > 1 {
				err = errNamedTwice
			}
			if n > 0 && !yield(item, err) {
				return
			}
		}
	}
}

// timeoutOf returns how long a request may wait for the broker. A request that changes topics may ask for more than the
// default, because a timeout in the gateway cancels the change, while Kafka would complete it.
func timeoutOf(q kmsg.Request) time.Duration {
	switch kmsg.Key(q.Key()) {
	case kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.DeleteRecords:
		asked := time.Duration(q.(kmsg.TimeoutRequest).Timeout()) * time.Millisecond
		return min(max(asked, requestTimeout), idleTimeout)
	case kmsg.SASLAuthenticate: // it may wait for its turn at the broker
		return loginTimeout
	}
	return requestTimeout
}

// adminError returns the code and the message of an error of a change to a topic.
func adminError(err error) (int16, *string) {
	code := errorCode(err)
	if code == kerr.NotLeaderForPartition.Code {
		code = kerr.NotController.Code // which admin clients retry
	}
	return code, errorMessage(err)
}

func (c *conn) describeTopic(ctx context.Context, name string) (info protocol.TopicInfo, err error) {
	if err = checkTopic(name); err == nil {
		err = c.broker.ask(ctx, protocol.OpTopicDescribe, 0, name, nil, &info)
	}
	return info, err
}

// checkSetting refuses a value outside the range of a setting with a Kafka code.
func checkSetting(code *kerr.Error, id protocol.SettingID, value int32) (protocol.Setting, error) {
	if spec := id.Spec(); value < 0 || spec.Check(uint64(value)) != nil {
		return protocol.Setting{}, refuse(code, "the number of %s is %d, and must be %d to %d", spec.Name, value, spec.Min, spec.Max)
	}
	return protocol.Setting{ID: id, Value: uint64(value)}, nil
}

// createTopics creates each topic, or only validates it. The response describes the new topic's configs if the user may
// see them.
func (c *conn) createTopics(ctx context.Context, q *kmsg.CreateTopicsRequest, r *kmsg.CreateTopicsResponse) error {
	if err := c.request.reserve(ctx, len(q.Topics)*describedSize); err != nil {
		return err
	}
	for t, err := range distinct(q.Topics, func(t kmsg.CreateTopicsRequestTopic) string { return t.Topic }) {
		out := kmsg.NewCreateTopicsResponseTopic()
		out.Topic, out.Configs = t.Topic, []kmsg.CreateTopicsResponseTopicConfig{} // Java's client fails on null
		var id uint64
		var d definition
		if err == nil {
			id, d, err = c.createTopic(ctx, t, q.ValidateOnly)
		}
		out.ErrorCode, out.ErrorMessage = adminError(err)
		if err == nil {
			// A user who may not describe the configs still gets the topic, only without them.
			out.ConfigErrorCode = errorCode(c.broker.requireACL(ctx, access.KafkaDescribeConfigs, access.ResourceTopic, t.Topic))
			if !q.ValidateOnly {
				out.TopicID = topicUUID(id)
			}
		}
		if err == nil && out.ConfigErrorCode == 0 {
			out.NumPartitions, out.ReplicationFactor = int32(settingOf(d.settings, protocol.SettingPartitions)), int16(c.replicas(d.settings))
			for _, config := range c.configsOf(d) {
				out.Configs = append(out.Configs, kmsg.CreateTopicsResponseTopicConfig{Name: config.Name, Value: config.Value, Source: int8(config.Source)})
			}
		}
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// createTopic translates a topic's numbers and configs to settings and labels, and creates the topic. With validateOnly
// it only checks that this would succeed. It returns the topic's ID and its resulting definition.
func (c *conn) createTopic(ctx context.Context, t kmsg.CreateTopicsRequestTopic, validateOnly bool) (id uint64, d definition, err error) {
	if t.ReplicationFactor, err = c.broker.replicasFor(ctx, t.ReplicationFactor); err != nil {
		return 0, d, err
	}
	if d.settings, err = newTopicSettings(t); err != nil {
		return 0, d, err
	}
	if err := c.broker.mayRequest(ctx, protocol.OpTopicCreate, t.Topic); err != nil {
		return 0, d, err
	}
	var changes []configChange
	for _, config := range t.Configs {
		changes = append(changes, configChange{name: config.Name, value: config.Value})
	}
	asked, err := revise(d, changes)
	asked.Settings = append(asked.Settings, d.settings...)
	var info protocol.TopicInfo
	switch {
	case err != nil:
	case validateOnly:
		// The topic must not exist yet. Creating it does not need the right to describe it, so a denial does not end the
		// validation.
		if _, err = c.describeTopic(ctx, t.Topic); err == nil {
			err = refuse(kerr.TopicAlreadyExists, "topic %s exists", t.Topic)
		} else if errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.Denied) { // creating does not need describe
			err = c.broker.validate(ctx, protocol.OpTopicCreate, t.Topic, d.settings)
		}
	case len(asked.Set) > 0:
		// Only TOPIC_DEFINE carries labels.
		err = c.broker.ask(ctx, protocol.OpTopicDefine, 0, t.Topic, &asked, &info)
	default:
		err = c.broker.ask(ctx, protocol.OpTopicCreate, 0, t.Topic, &asked.Settings, &info)
	}
	d.settings, d.Labels = append(asked.Settings, info.Settings...), asked.Set
	// A config without a label is shown as the broker's default.
	d.Defaults = info.Settings
	d.decodeEmptyPolicy()
	return info.ID, d, err
}

// replicasFor raises a replication factor of 2 to 3 if the cluster has the nodes. In Kafka, two replicas survive a
// stopped broker. Here a write needs a majority, which of two replicas is both.
func (b *broker) replicasFor(ctx context.Context, factor int16) (int16, error) {
	if factor != 2 || !b.clustered() {
		return factor, nil
	}
	var routes adminwire.Routes
	if err := b.ask(ctx, protocol.OpRoutes, 0, "", nil, &routes); err != nil || len(routes.Nodes) < 3 {
		return factor, err
	}
	return 3, nil
}

// newTopicSettings converts the numbers of partitions and replicas. -1 leaves a number to the broker.
func newTopicSettings(t kmsg.CreateTopicsRequestTopic) (settings protocol.TopicSettings, err error) {
	if err := checkTopic(t.Topic); err != nil {
		return nil, err
	}
	if len(t.ReplicaAssignment) > 0 {
		return nil, errAssignment
	}
	if t.NumPartitions != -1 {
		s, err := checkSetting(kerr.InvalidPartitions, protocol.SettingPartitions, t.NumPartitions)
		if err != nil {
			return nil, err
		}
		settings = append(settings, s)
	}
	if t.ReplicationFactor != -1 {
		s, err := checkSetting(kerr.InvalidReplicationFactor, protocol.SettingReplicas, int32(t.ReplicationFactor))
		if err != nil {
			return nil, err
		}
		settings = append(settings, s)
	}
	return settings, nil
}

// topicRef names a topic by its name or by its ID.
type topicRef struct {
	name string
	id   [16]byte
}

// deleteTopics deletes topics that are given by name or by ID. The broker deletes by name, so the IDs are looked up
// first.
func (c *conn) deleteTopics(ctx context.Context, q *kmsg.DeleteTopicsRequest, r *kmsg.DeleteTopicsResponse) error {
	var refs []topicRef
	for _, name := range q.TopicNames {
		refs = append(refs, topicRef{name: name})
	}
	for _, t := range q.Topics {
		refs = append(refs, topicRef{*cmp.Or(t.Topic, new("")), t.TopicID})
	}
	byID, listErr := c.findTopicIDs(ctx, refs)
	for ref, err := range distinct(refs, func(ref topicRef) topicRef { return ref }) {
		out := kmsg.DeleteTopicsResponseTopic{Topic: &ref.name, TopicID: ref.id}
		switch found := byID[ref.id]; {
		case err != nil:
		case ref.id == [16]byte{}:
			err = c.broker.deleteTopic(ctx, ref.name)
		case ref.name != "":
			err = refuse(kerr.InvalidRequest, "a topic must be given by its name or by its ID, not by both")
		case found.Name == "":
			out.Topic, err = nil, cmp.Or(listErr, error(kerr.UnknownTopicID))
		default:
			out.Topic, err = &found.Name, c.broker.deleteTopicByID(ctx, found)
		}
		out.ErrorCode, out.ErrorMessage = adminError(err)
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// findTopicIDs returns the names and native IDs of the topics that are given by ID, if the user may describe them.
func (c *conn) findTopicIDs(ctx context.Context, refs []topicRef) (map[[16]byte]protocol.TopicSummary, error) {
	found := map[[16]byte]protocol.TopicSummary{}
	for _, ref := range refs {
		if ref.id != [16]byte{} {
			found[ref.id] = protocol.TopicSummary{}
		}
	}
	if len(found) == 0 {
		return nil, nil
	}
	return found, c.describeAll(ctx, func(t adminwire.TopicReplicas) error {
		if _, wanted := found[topicUUID(t.ID)]; wanted {
			found[topicUUID(t.ID)] = protocol.TopicSummary{Name: t.Name, ID: t.ID}
		}
		return nil
	})
}

func (b *broker) deleteTopic(ctx context.Context, name string) error {
	if err := checkTopic(name); err != nil {
		return err
	}
	return b.ask(ctx, protocol.OpTopicDelete, 0, name, nil, nil)
}

// deleteTopicByID does not delete a later topic of the same name.
func (b *broker) deleteTopicByID(ctx context.Context, t protocol.TopicSummary) error {
	err := b.deleteTopic(binding.With(ctx, &binding.Scope{Opcode: protocol.OpTopicDelete, Topic: t.ID, Version: binding.Any}), t.Name)
	if errors.Is(err, protocol.UnknownTopic) {
		return kerr.UnknownTopicID
	}
	return err
}

func (c *conn) createPartitions(ctx context.Context, q *kmsg.CreatePartitionsRequest, r *kmsg.CreatePartitionsResponse) error {
	for t, err := range distinct(q.Topics, func(t kmsg.CreatePartitionsRequestTopic) string { return t.Topic }) {
		if err == nil {
			err = c.addPartitions(ctx, t, q.ValidateOnly)
		}
		out := kmsg.CreatePartitionsResponseTopic{Topic: t.Topic}
		out.ErrorCode, out.ErrorMessage = adminError(err)
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// addPartitions raises a topic's number of partitions to t.Count, or with validateOnly checks that it could. It refuses
// an assignment of replicas, which the cluster chooses itself.
func (c *conn) addPartitions(ctx context.Context, t kmsg.CreatePartitionsRequestTopic, validateOnly bool) error {
	if slices.ContainsFunc(t.Assignment, func(a kmsg.CreatePartitionsRequestTopicAssignment) bool { return len(a.Replicas) > 0 }) {
		return errAssignment
	}
	info, err := c.describeTopic(ctx, t.Topic)
	if err != nil {
		return err
	}
	if int(t.Count) <= len(info.Partitions) {
		return refuse(kerr.InvalidPartitions, "topic %s already has %d partitions, and their number can only be raised", t.Topic, len(info.Partitions))
	}
	s, err := checkSetting(kerr.InvalidPartitions, protocol.SettingPartitions, t.Count)
	if err != nil {
		return err
	}
	change := &protocol.TopicSettings{s}
	alter := func(accepted settingrules.Reordering) error {
		if validateOnly {
			return c.broker.ask(ctx, protocol.OpPreflight, 0, t.Topic, rpc.PreflightOf(protocol.OpTopicAlter, uint16(accepted), change), nil)
		}
		return c.broker.ask(ctx, protocol.OpTopicAlter, uint16(accepted), t.Topic, change, nil)
	}
	// Kafka adds partitions whatever its groups have read. The flag is sent only when needed, because 0.10.0 refuses it.
	err = alter(settingrules.ReorderNone)
	if refusal, ok := errors.AsType[*protocol.Error](err); ok && refusal.Setting == settingrules.UnreadByGroup {
		return alter(settingrules.ReorderGroups)
	}
	return err
}

// deleteRecords removes the start of each named partition, and reports where the partition then begins.
func (c *conn) deleteRecords(ctx context.Context, q *kmsg.DeleteRecordsRequest, r *kmsg.DeleteRecordsResponse) error {
	for _, t := range q.Topics {
		out := kmsg.DeleteRecordsResponseTopic{Topic: t.Topic}
		info, unknown := c.describeTopic(ctx, t.Topic)
		for _, p := range t.Partitions {
			start, err := int64(-1), unknown
			if err == nil {
				start, err = c.trim(ctx, &info, p)
			}
			out.Partitions = append(out.Partitions, kmsg.DeleteRecordsResponseTopicPartition{Partition: p.Partition, LowWatermark: start, ErrorCode: errorCode(err)})
		}
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// trim serves DeleteRecords for one partition: it removes the records before p.Offset, or all of them for -1, and
// returns the offset at which the partition then starts.
func (c *conn) trim(ctx context.Context, topic *protocol.TopicInfo, p kmsg.DeleteRecordsRequestTopicPartition) (int64, error) {
	if p.Partition < 0 || int(p.Partition) >= len(topic.Partitions) {
		return -1, kerr.UnknownTopicOrPartition
	}
	if err := c.broker.mayRequest(ctx, protocol.OpTopicTrim, topic.Name); err != nil {
		return -1, err
	}
	// Find the partition's present start and end, against which the offset is checked.
	found, err := c.resolve(ctx, kmsg.ListOffsetsRequestTopic{Topic: topic.Name,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: p.Partition, Timestamp: latest}}}, readUncommitted)
	if err != nil {
		return -1, err
	}
	now, to := found[0], uint64(p.Offset)
	switch {
	// The topic is only compacted. As in Kafka, it keeps the last value of each key, and records cannot be deleted.
	case protocol.Cleanup(settingOf(topic.Settings, protocol.SettingCleanup))&protocol.CleanupDelete == 0:
		return -1, kerr.PolicyViolation
	case now.Status != protocol.OK:
		return -1, now.Status
	case p.Offset == -1:
		to = now.End
	case p.Offset < 0 || to > now.End:
		return -1, kerr.OffsetOutOfRange
	case to <= now.Start:
		return int64(now.Start), nil
	}
	// CleanupExact removes up to the very offset, instead of whole segments only.
	request := protocol.TopicTrim{Partition: uint32(p.Partition), To: protocol.At(to)}
	var reply protocol.CleanupReply
	if err := c.broker.ask(ctx, protocol.OpTopicTrim, protocol.CleanupExact, topic.Name, &request, &reply); err != nil {
		return -1, err
	}
	if len(reply.Items) != 1 {
		return -1, kerr.UnknownServerError
	}
	if status := reply.Items[0].Status; status != protocol.OK {
		return -1, status
	}
	return int64(reply.Items[0].Start), nil
}
