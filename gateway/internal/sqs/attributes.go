package sqs

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// An SQS queue is a topic with a subscription (a millrace queue) named "sqs". Its attributes are stored as settings of
// those two, or else as labels, which are named strings on the subscription.

const (
	maxDelaySeconds      = 900
	maxWaitSeconds       = 20
	maxVisibilitySeconds = 12 * 3600
	maxRetentionSeconds  = 14 * 24 * 3600

	// The labels of the subscription.
	attributeLabel = "sqs." // and the attribute's name
	tagLabel       = "tag." // and the tag's key
	modifiedLabel  = attributeLabel + "LastModifiedTimestamp"
)

// queueAttribute is an attribute that can be set, with a range of numbers or a list of words.
type queueAttribute struct {
	name, defaultValue string
	low, high          int
	words              []string
	fifoOnly           bool
}

// The attributes that are stored as labels.
var (
	delaySeconds              = &queueAttribute{name: "DelaySeconds", defaultValue: "0", high: maxDelaySeconds}
	maximumMessageSize        = &queueAttribute{name: "MaximumMessageSize", defaultValue: "1048576", low: 1024, high: maxMessageBytes}
	receiveWaitTime           = &queueAttribute{name: "ReceiveMessageWaitTimeSeconds", defaultValue: "0", high: maxWaitSeconds}
	contentBasedDeduplication = &queueAttribute{name: "ContentBasedDeduplication", defaultValue: "false", words: []string{"true", "false"}, fifoOnly: true}
	deduplicationScope        = &queueAttribute{name: "DeduplicationScope", defaultValue: "queue", words: []string{"queue", "messageGroup"}, fifoOnly: true}
	fifoThroughputLimit       = &queueAttribute{name: "FifoThroughputLimit", defaultValue: "perQueue", words: []string{"perQueue", "perMessageGroupId"}, fifoOnly: true}
	managedEncryption         = &queueAttribute{name: "SqsManagedSseEnabled", defaultValue: "true", words: []string{"true", "false"}}

	labelAttributes = []*queueAttribute{delaySeconds, maximumMessageSize, receiveWaitTime, contentBasedDeduplication, deduplicationScope, fifoThroughputLimit, managedEncryption}
)

// groupBatches says whether a receive may return several messages of a group. It is a label that SQS does not have, so
// it is reported only on request. CreateQueue turns it on. A queue of release 0.8.0 or earlier lacks the label, and its
// workers may rely on getting one message of a group.
var groupBatches = &queueAttribute{name: "MillraceGroupBatches", defaultValue: "false", words: []string{"true", "false"}, fifoOnly: true}

// The attributes that are settings of the topic or the subscription.
var (
	visibilityTimeout = &queueAttribute{name: "VisibilityTimeout", high: maxVisibilitySeconds}
	retentionPeriod   = &queueAttribute{name: "MessageRetentionPeriod", defaultValue: "345600", low: 60, high: maxRetentionSeconds}
	fifoQueue         = &queueAttribute{name: "FifoQueue", words: []string{"true", "false"}}
)

// unsupportedAttributes may be given only with a value that turns them off.
var unsupportedAttributes = []string{"Policy", "KmsMasterKeyId"}

// ignoredAttribute has no effect without KmsMasterKeyId.
const ignoredAttribute = "KmsDataKeyReusePeriodSeconds"

// normalize validates a value, and returns it as GetQueueAttributes does.
func (a *queueAttribute) normalize(value string) (string, error) {
	if a.words != nil {
		if i := slices.IndexFunc(a.words, func(word string) bool { return strings.EqualFold(word, value) }); i >= 0 {
			return a.words[i], nil
		}
		return "", invalidAttributeValue.errorf("Invalid value for the parameter %s. Reason: Must be %s.", a.name, strings.Join(a.words, " or "))
	}
	n, err := strconv.Atoi(value)
	if err != nil || n < a.low || n > a.high {
		return "", invalidAttributeValue.errorf("Invalid value for the parameter %s. Reason: Must be an integer from %d to %d.", a.name, a.low, a.high)
	}
	return strconv.Itoa(n), nil
}

// queueChange is the validated attributes of a request, sorted by where the broker stores them: in the topic's
// settings, the subscription, or its labels.
type queueChange struct {
	given  named[string] // normalized
	topic  protocol.TopicSettings
	spec   protocol.SubscriptionSpec
	labels settingrules.Labels
	target string // the dead-letter queue
}

// parseAttributes validates the attributes of a CreateQueue or SetQueueAttributes. It handles the policies and the
// encryption attributes itself, and passes the others to queueChange.set. An attribute that millrace cannot honor is
// accepted only with a value that turns it off.
func (x *exchange) parseAttributes(queue string, attributes named[string]) (*queueChange, error) {
	c := &queueChange{given: named[string]{}, spec: protocol.SubscriptionSpec{Name: subscription}, labels: settingrules.Labels{}}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		var err error
		switch value := attributes[name]; {
		case name == ignoredAttribute, name == managedEncryption.name && value == "":
		case name == managedEncryption.name && strings.EqualFold(value, "true") && !x.options.EncryptedDisks:
			err = unsupportedOperation.errorf("millrace does not encrypt what it stores. Set SqsManagedSseEnabled to false or, if the broker's disks are encrypted, start the gateway with --sqs-encrypted-disks.")
		case name == redriveAllowPolicy:
			c.given[name], err = normalizeAllowPolicy(value)
			c.labels[attributeLabel+name] = c.given[name]
		case slices.Contains(unsupportedAttributes, name):
			if value != "" && !strings.EqualFold(value, "false") {
				err = unsupportedOperation.errorf("The attribute %s is not supported. Use millrace's access rules, and SqsManagedSseEnabled with --sqs-encrypted-disks.", name)
			}
		case name == redrivePolicy:
			var attempts uint64
			c.target, attempts, err = parseRedrivePolicy(queue, value)
			c.spec.Settings = append(c.spec.Settings, protocol.Setting{ID: protocol.SettingMaxAttempts, Value: attempts})
			c.spec.DeadLetter, c.given[name] = c.target, x.formatRedrivePolicy(c.target, attempts)
			// The policy is being removed, so the queue returns to its default dead-letter topic. Such a topic has none
			// itself.
			if attempts == 0 && !strings.HasSuffix(queue, protocol.DeadLetterSuffix) {
				c.spec.DeadLetter = queue + protocol.DeadLetterSuffix
			}
		default:
			err = c.set(queue, name, value)
		}
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

// set validates an attribute that is a number or a word, and adds it to the change. FifoQueue is only checked against
// the queue's name, since that is what makes a queue FIFO.
func (c *queueChange) set(queue, name, value string) (err error) {
	all := append([]*queueAttribute{visibilityTimeout, retentionPeriod, fifoQueue, groupBatches}, labelAttributes...)
	i := slices.IndexFunc(all, func(a *queueAttribute) bool { return a.name == name })
	if i < 0 || all[i].fifoOnly && !isFIFO(queue) {
		return invalidAttributeName.errorf("Unknown Attribute %.100s.", name)
	}
	if value, err = all[i].normalize(value); err != nil {
		return err
	}
	seconds, _ := strconv.Atoi(value) // normalize has checked those that are numbers
	switch all[i] {
	case fifoQueue:
		if (value == "true") != isFIFO(queue) {
			return invalidParameter.errorf("A queue has the attribute FifoQueue if, and only if, its name ends with .fifo.")
		}
		return nil
	case visibilityTimeout:
		c.spec.Settings = append(c.spec.Settings, protocol.Setting{ID: protocol.SettingVisibility, Value: uint64(visibilityOf(seconds).Milliseconds())})
	case retentionPeriod:
		c.topic = retentionSettings(seconds)
	default:
		c.labels[attributeLabel+name] = value
	}
	c.given[name] = value
	return nil
}

// retentionSettings returns the topic settings for a MessageRetentionPeriod. That is only the retention, at which the
// broker expires the messages of the SQS queue. A ttl would also end the jobs and dead letters of the topic's other
// queues.
func retentionSettings(seconds int) protocol.TopicSettings {
	return protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(seconds) * 1000}}
}

// retentionOf returns the MessageRetentionPeriod that a topic's settings amount to, in milliseconds. That is the
// retention, or the ttl if that is shorter. A topic without either reports the maximum of SQS, which has no value for
// "unlimited".
func retentionOf(settings protocol.TopicSettings) uint64 {
	period, _ := settings.Get(protocol.SettingRetention)
	if ttl, _ := settings.Get(protocol.SettingTTL); ttl != 0 && (period == 0 || ttl < period) {
		period = ttl
	}
	return cmp.Or(period, maxRetentionSeconds*1000) / 1000 * 1000 // SQS reports whole seconds
}

const notVisible = "ApproximateNumberOfMessagesNotVisible"

// describe collects a queue's SQS attributes from its labels, its topic and its subscription, and also returns its
// number of partitions. The number of delayed messages is left out, because it costs a request for each partition.
// behindTxn is the number of messages that wait behind an open transaction (see countBehindTransactions), which SQS
// clients see as not visible.
func (x *exchange) describe(name string, behindTxn uint64) (all named[string], partitions int, err error) {
	stored, err := x.labelsOf(name)
	if err != nil {
		return nil, 0, err
	}
	var topic protocol.TopicInfo
	if err := x.ask(protocol.OpTopicDescribe, 0, name, nil, &topic); err != nil {
		return nil, 0, err
	}
	sub, err := x.showSubscription(name, subscription)
	if err != nil {
		return nil, 0, err
	}
	text := func(n uint64) string { return strconv.FormatUint(n, 10) }
	created := text(stored.Created / uint64(time.Second))
	all = named[string]{
		"QueueArn":                    x.arn(name),
		"CreatedTimestamp":            created,
		"LastModifiedTimestamp":       cmp.Or(stored.Labels[modifiedLabel], created),
		"ApproximateNumberOfMessages": text(sub.Counts.Ready),
		notVisible:                    text(sub.Counts.Leased + sub.Counts.Retrying + behindTxn),
		visibilityTimeout.name:        text(sub.Spec.Settings.Get(protocol.SettingVisibility) / 1000),
		retentionPeriod.name:          text(retentionOf(topic.Settings) / 1000),
	}
	if policy := x.formatRedrivePolicy(deadLetterTarget(name, &sub.Spec)); policy != "" {
		all[redrivePolicy] = policy
	}
	q := queue{name: name, labels: stored.Labels}
	if q.fifo() {
		all[fifoQueue.name] = "true"
		all[groupBatches.name] = q.attribute(groupBatches)
	}
	for _, a := range labelAttributes {
		if q.fifo() || !a.fifoOnly {
			all[a.name] = q.attribute(a)
		}
	}
	// millrace itself encrypts nothing, so a stored true is not reported without --sqs-encrypted-disks.
	if !x.options.EncryptedDisks {
		all[managedEncryption.name] = "false"
	}
	if policy := stored.Labels[attributeLabel+redriveAllowPolicy]; policy != "" {
		all[redriveAllowPolicy] = policy
	}
	return all, len(topic.Partitions), nil
}

type getAttributesInput struct {
	queueInput
	AttributeNames []string `form:"AttributeName"`
}

type attributesResult struct {
	Attributes named[string] `json:",omitempty" xml:"Attribute,omitempty"`
}

// getQueueAttributes returns the requested attributes of a queue. The counts of delayed messages and of those behind
// open transactions cost further requests, so they are read only if they are asked for.
func getQueueAttributes(x *exchange, in *getAttributesInput) (out attributesResult, err error) {
	const delayed = "ApproximateNumberOfMessagesDelayed"
	name, err := x.queueName(in.queueInput)
	if err != nil {
		return out, err
	}
	wanted := func(name string) bool {
		return slices.Contains(in.AttributeNames, name) || slices.Contains(in.AttributeNames, "All")
	}
	var behindTxn uint64
	// Count these messages first, because they move to the other counts when their transaction ends.
	if wanted(notVisible) {
		if behindTxn, err = x.countBehindTransactions(name); err != nil {
			return out, err
		}
	}
	all, partitions, err := x.describe(name, behindTxn)
	if err != nil {
		return out, err
	}
	// Some valid names have no entry in all, because they are unset, unsupported or added below.
	for _, asked := range in.AttributeNames {
		if all[asked] == "" && !slices.Contains(unsupportedAttributes, asked) && !slices.Contains([]string{"All", delayed, redrivePolicy, redriveAllowPolicy, ignoredAttribute}, asked) {
			return out, invalidAttributeName.errorf("Unknown Attribute %.100s.", asked)
		}
	}
	maps.DeleteFunc(all, func(name, _ string) bool { return !wanted(name) })
	if !slices.Contains(in.AttributeNames, groupBatches.name) {
		delete(all, groupBatches.name)
	}
	if wanted(delayed) {
		waiting, err := x.countDelayed(name, partitions)
		if err != nil {
			return out, err
		}
		all[delayed] = strconv.FormatUint(waiting, 10)
	}
	return attributesResult{all}, nil
}

// countBehindTransactions returns the number of messages that cannot be received yet because an open transaction
// precedes them.
func (x *exchange) countBehindTransactions(topic string) (uint64, error) {
	var q activity.Queue
	err := x.ask(protocol.OpSubscriptionActivity, 0, topic, &protocol.SubscriptionName{Name: subscription}, &q)
	if errors.Is(err, protocol.Denied) {
		return 0, nil
	}
	return q.BehindTransaction, err
}

// countDelayed returns the number of delayed messages in a topic that has the given number of partitions. Each
// partition keeps its own delayed messages, so each is asked in turn.
func (x *exchange) countDelayed(topic string, partitions int) (waiting uint64, err error) {
	for p := range partitions {
		var page protocol.ScheduleListReply
		if err := x.ask(protocol.OpScheduleList, 0, topic, &protocol.ScheduleList{Partition: uint32(p), Flags: protocol.ScheduleCountsOnly}, &page); err != nil {
			return 0, err
		}
		waiting += page.Waiting
	}
	return waiting, nil
}

// checkDelay refuses a change after which new messages of a FIFO queue would overtake the delayed ones.
func (x *exchange) checkDelay(q *queue, c *queueChange) error {
	seconds, err := strconv.Atoi(c.given[delaySeconds.name])
	// An error means that the change does not name DelaySeconds.
	if err != nil || !q.fifo() || seconds >= q.number(delaySeconds) {
		return nil
	}
	waiting, err := x.countDelayed(q.name, 1)
	if err == nil && waiting > 0 {
		return unsupportedOperation.errorf("New messages would overtake %d delayed ones. Stop the senders of a FIFO queue, and lower its DelaySeconds when no message is delayed.", waiting)
	}
	return err
}

type setAttributesInput struct {
	queueInput
	Attributes named[string] `form:"Attribute"`
}

// setQueueAttributes changes a queue's attributes. That takes up to three requests to the broker, for the topic, the
// subscription and the labels. It checks all that it can beforehand, so that a refused request changes nothing.
func setQueueAttributes(x *exchange, in *setAttributesInput) (none, error) {
	if err := x.checkResumed(); err != nil {
		return none{}, err
	}
	name, err := x.queueName(in.queueInput)
	if err != nil {
		return none{}, err
	}
	if len(in.Attributes) == 0 {
		return none{}, missing("Attributes")
	}
	c, err := x.parseAttributes(name, in.Attributes)
	if err == nil {
		err = x.checkTarget(name, c)
	}
	// Read the labels, which also shows that the queue exists. Altering a missing subscription would create it.
	var stored settingrules.LabelReply
	if err == nil {
		stored, err = x.labelsOf(name) // altering a missing subscription would create it
	}
	// Check the labels as they will be after the change, the delay, and the user's rights.
	if err == nil {
		c.labels[modifiedLabel] = strconv.FormatInt(time.Now().Unix(), 10)
		after := settingrules.Labels{}
		maps.Copy(after, stored.Labels)
		maps.Copy(after, c.labels)
		err = cmp.Or(after.Check(), x.checkDelay(&queue{name: name, labels: stored.Labels}, c), x.checkRights(name, c))
	}
	if err != nil {
		return none{}, err
	}
	// Counting a change invalidates this gateway's cached queues.
	defer x.changes.Add(1)
	// The topic is changed first, because only this step can still be refused.
	if len(c.topic) > 0 {
		var topic protocol.TopicInfo
		if err = x.ask(protocol.OpTopicDescribe, 0, name, nil, &topic); err == nil {
			err = x.setRetention(name, topic.Settings, c.topic)
		}
	}
	if err == nil && len(c.spec.Settings) > 0 {
		err = x.ask(protocol.OpSubscriptionCreate, protocol.SubscriptionAlter, name, &c.spec, nil)
	}
	if err != nil {
		return none{}, err
	}
	return none{}, x.label(name, nil, c.labels)
}
