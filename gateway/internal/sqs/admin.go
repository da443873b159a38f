package sqs

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// An SQS queue is a topic with a subscription (a millrace queue) named "sqs". Labels are named strings on that
// subscription. An exchange is one HTTP request with its response.

const (
	maxInFlight = 120_000 // as in SQS
	maxTags     = 50
	maxListed   = 1000

	idWindow = 5 * time.Minute

	deadLetterSubscription = "dead-letters" // which the broker adds to a dead-letter topic
	readyLabel             = attributeLabel + "created"
)

// ask sends a request to the broker as the user of the HTTP request, and decodes the response into reply, which may be
// nil. The session may send the request more than once, so it must be safe to repeat.
func (x *exchange) ask(op protocol.Opcode, flags uint16, topic string, m native.Message, reply interface{ Decode([]byte) error }) error {
	payload, err := x.session.Ask(x.context(), op, flags, topic, m)
	if err == nil && reply != nil {
		err = reply.Decode(payload)
	}
	return err
}

// labelsOf reads the labels of an SQS queue, which hold its tags, its move tasks and some of its attributes. It fails
// if the queue does not exist or the user may not see it, so callers also use it as a test for that.
func (x *exchange) labelsOf(name string) (settingrules.LabelReply, error) {
	return lease.Labels(x.context(), x.session, queueNamed(name))
}

func (x *exchange) label(name string, remove []string, set settingrules.Labels) error {
	return lease.Label(x.context(), x.session, queueNamed(name), remove, set)
}

func (x *exchange) showSubscription(topic, name string) (info protocol.SubscriptionInfo, err error) {
	err = x.ask(protocol.OpSubscriptionShow, 0, topic, &protocol.SubscriptionName{Name: name}, &info)
	return info, err
}

func isMissing(err error) bool {
	return errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
}

type nameInput struct{ QueueName string }

type urlResult struct {
	QueueURL string `json:"QueueUrl" xml:"QueueUrl"`
}

// getQueueURL serves GetQueueUrl. The URL is made from the name alone, so the broker is asked only to confirm that the
// queue exists and that the user may see it.
func getQueueURL(x *exchange, in *nameInput) (urlResult, error) {
	if in.QueueName == "" {
		return urlResult{}, missing("QueueName")
	}
	name, err := existingName(in.QueueName)
	if err == nil {
		_, err = x.labelsOf(name)
	}
	return urlResult{x.queueURL(name)}, err
}

type createInput struct {
	nameInput
	Attributes named[string] `form:"Attribute"`
	Tags       tags          `json:"tags" form:"Tag"`
}

// createQueue makes the queue's topic, subscription and labels. Each step can be repeated, and readyLabel is written
// last, so a second request completes one that was interrupted or is still running. As in SQS, creating an existing
// queue succeeds if the attributes and tags agree.
func createQueue(x *exchange, in *createInput) (out urlResult, err error) {
	name := in.QueueName
	if err := protocol.ValidClientTopic(name); err != nil {
		return out, invalidParameter.errorf("The queue name is invalid: %.300s.", protocol.AsError(err).Text())
	}
	c, err := x.parseAttributes(name, in.Attributes)
	if err == nil {
		c.labels[readyLabel] = "true"
		if isFIFO(name) && c.given[groupBatches.name] == "" {
			c.labels[attributeLabel+groupBatches.name] = "true"
		}
		err = cmp.Or(c.set(name, fifoQueue.name, cmp.Or(in.Attributes[fifoQueue.name], "false")), in.Tags.addTo(c.labels), c.labels.Check())
	}
	if err != nil {
		return out, err
	}
	// Counting a change invalidates this gateway's cached queues.
	defer x.changes.Add(1)
	stored, err := x.labelsOf(name)
	// labeled means that an earlier CreateQueue has finished. Without the label, the queue is half made or was made
	// outside SQS.
	labeled := stored.Labels[readyLabel] != ""
	switch {
	case isMissing(err):
		err = x.makeQueue(name, c)
	case err != nil:
	case labeled && len(in.Tags) > 0 && !maps.Equal(in.Tags, tagsOf(stored.Labels)):
		err = queueNameExists.errorf("A queue already exists with the same name and different tags.")
	default:
		// The queue exists, and must match the request. One that is not labeled yet must also be fit to be a FIFO queue.
		if err = x.matchQueue(name, c, labeled); err == nil && !labeled && isFIFO(name) {
			err = x.checkFIFO(name)
		}
	}
	if err == nil && !labeled {
		err = x.label(name, nil, c.labels)
	}
	return urlResult{x.queueURL(name)}, err
}

// matchQueue returns QueueNameExists unless the given attributes agree with those of an existing queue. labeled says
// whether the queue's creation has got as far as writing its labels. If not, the attributes that are stored as labels
// are not compared.
func (x *exchange) matchQueue(name string, c *queueChange, labeled bool) error {
	if len(c.given) == 0 {
		return nil
	}
	all, _, err := x.describe(name, 0)
	if err != nil {
		return err
	}
	for _, attribute := range slices.Sorted(maps.Keys(c.given)) {
		if all[attribute] != c.given[attribute] && (labeled || c.labels[attributeLabel+attribute] == "") {
			return queueNameExists.errorf("A queue already exists with the same name and a different value for attribute %s.", attribute)
		}
	}
	return nil
}

// checkFIFO is called when CreateQueue finds that a FIFO queue's topic and subscription already exist, possibly made by
// another client. It refuses them unless the subscription keeps order, also across a failover, and the topic can
// deduplicate messages.
func (x *exchange) checkFIFO(name string) error {
	sub, err := x.showSubscription(name, subscription)
	if err != nil {
		return err
	}
	if s := sub.Spec.Settings; s.Get(protocol.SettingOrdered) == 0 || s.Get(protocol.SettingLeaseCommitted) == 0 {
		return queueNameExists.errorf("The millrace queue %s of the topic %s exists and does not keep order: a FIFO queue needs ordered and lease_committed.", subscription, name)
	}
	return x.makeTopic(name, nil)
}

// makeQueue creates the topic and the subscription of a new queue, after checking everything that could refuse the
// second step. Settings that the request leaves out get the behavior of SQS: unlimited attempts without backoff.
func (x *exchange) makeQueue(name string, c *queueChange) error {
	if err := cmp.Or(x.checkTarget(name, c), x.checkRights(name, c)); err != nil {
		return err
	}
	if err := x.makeTopic(name, c.topic); err != nil {
		return err
	}
	again, err := x.hadQueue(name)
	if err != nil {
		return err
	}
	if again { // the topic's messages belong to the removed queue
		c.spec.From = protocol.End
	}
	defaults := protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts}, {ID: protocol.SettingBackoffMin}, {ID: protocol.SettingBackoffMax},
		{ID: protocol.SettingMaxInFlight, Value: maxInFlight}}
	if isFIFO(name) { // a lease that is lost in a failover would give a second worker the same group
		defaults = append(defaults, protocol.Setting{ID: protocol.SettingOrdered, Value: 1}, protocol.Setting{ID: protocol.SettingLeaseCommitted, Value: 1})
	}
	for _, s := range defaults {
		if _, given := protocol.TopicSettings(c.spec.Settings).Get(s.ID); !given {
			c.spec.Settings = append(c.spec.Settings, s)
		}
	}
	return x.ask(protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, name, &c.spec, nil)
}

// makeTopic creates a queue's topic with the given retention settings, or with SQS's default. If the topic exists, it
// checks that the topic suits the queue, and never shortens the retention.
func (x *exchange) makeTopic(name string, given protocol.TopicSettings) error {
	settings := slices.Clone(given)
	if len(given) == 0 {
		seconds, _ := strconv.Atoi(retentionPeriod.defaultValue) // a constant
		settings = retentionSettings(seconds)
	}
	settings = append(settings, protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: jobwire.SQSMaxMessageBytes})
	// The broker keeps order and finds duplicate IDs only within a partition.
	if isFIFO(name) {
		settings = append(settings, protocol.Setting{ID: protocol.SettingPartitions, Value: 1}, protocol.Setting{ID: protocol.SettingIDWindow, Value: uint64(idWindow.Milliseconds())})
	}
	var topic protocol.TopicInfo
	err := x.ask(protocol.OpTopicDescribe, 0, name, nil, &topic)
	if errors.Is(err, protocol.UnknownTopic) {
		err = x.ask(protocol.OpTopicCreate, protocol.CreateIfMissing, name, settings, &topic)
	}
	if err != nil {
		return err
	}
	if window, _ := topic.Settings.Get(protocol.SettingIDWindow); isFIFO(name) && (len(topic.Partitions) > 1 || window == 0) {
		return invalidParameter.errorf("The topic %s exists and cannot deduplicate: a FIFO queue needs one partition and an id_window.", name)
	}
	// Tools send the default period although the user has set none, so a shorter period is refused instead of applied.
	if len(given) > 0 && given[0].Value < retentionOf(topic.Settings) {
		return unsupportedOperation.errorf("The topic %s exists, and CreateQueue does not shorten its retention. Leave out MessageRetentionPeriod, or first run: %s",
			name, retentionCommand(name, topic.Settings, given))
	}
	return x.setRetention(name, topic.Settings, given)
}

// setRetention applies a queue's MessageRetentionPeriod, given as the topic's retention, to a topic whose settings are
// current. A shorter period could make other users of the topic lose messages, so it is refused unless the queue is the
// topic's only use. So is a period beyond the topic's ttl, since other queues would deliver jobs that are meant to expire.
func (x *exchange) setRetention(name string, current, given protocol.TopicSettings) error {
	period, isGiven := given.Get(protocol.SettingRetention)
	if !isGiven || period == retentionOf(current) {
		return nil
	}
	ttl := sharedTTL(current)
	var harm string
	switch {
	case period < retentionOf(current):
		harm = "which would lose messages sooner"
	case ttl != 0 && period > ttl:
		harm = "whose messages would outlive their ttl"
	}
	if harm != "" {
		other, err := x.otherUse(name, current)
		if err != nil {
			return err
		}
		if other != "" {
			return unsupportedOperation.errorf("The topic also has %s, %s. Leave out MessageRetentionPeriod, or first run: %s",
				other, harm, retentionCommand(name, current, given))
		}
	}
	changes := slices.Clone(given)
	// The ttl is an earlier gateway's copy of the period. A broker of 0.10.0 would keep it, and apply it to all queues.
	if stored, _ := current.Get(protocol.SettingTTL); stored != ttl {
		changes = append(changes, protocol.Setting{ID: protocol.SettingTTL, Value: 0})
	}
	return x.ask(protocol.OpTopicAlter, 0, name, changes, nil)
}

// deleteQueue serves DeleteQueue by deleting the queue's topic. It refuses if other queues or consumer groups would
// lose messages. The deletion is sent only once, since a repeat could hit a queue that was created again
// meanwhile.
func deleteQueue(x *exchange, in *queueInput) (none, error) {
	if err := x.checkResumed(); err != nil {
		return none{}, err
	}
	name, err := x.queueName(*in)
	if err == nil {
		// This fails unless the topic is an SQS queue.
		_, err = x.labelsOf(name)
	}
	if err == nil {
		err = x.checkDeletion(name)
	}
	if err != nil {
		return none{}, err
	}
	// Counting a change invalidates this gateway's cached queues.
	defer x.changes.Add(1)
	_, err = x.session.AskOnce(x.context(), protocol.OpTopicDelete, 0, name, nil)
	return none{}, err
}

// checkResumed returns an error if the gateway's process was suspended until a moment ago. Actions that remove data
// call it: their request may have waited in the socket long after its client gave up, and would then remove data that
// is newer than the request.
func (s *Server) checkResumed() error {
	if s.suspension.Recent(time.Now()) {
		return binding.ErrResumed
	}
	return nil
}

// purgeQueue removes a queue's messages, including the delayed ones. Delayed messages belong to the topic and not to
// one queue, so if the topic has other users, the purge is refused while any message is delayed.
func purgeQueue(x *exchange, in *queueInput) (none, error) {
	if err := x.checkResumed(); err != nil {
		return none{}, err
	}
	q, err := x.cachedQueue(*in)
	if err != nil {
		return none{}, err
	}
	other, err := x.otherReader(q.name)
	if err != nil {
		return none{}, err
	}
	var topic protocol.TopicInfo
	err = x.ask(protocol.OpTopicDescribe, 0, q.name, nil, &topic)
	// A topic that was set up outside SQS may have readers that the broker does not know.
	own := madeForQueue(topic.Settings)
	// A purge needs no right to describe the topic. Without that right, judge by the one setting that is known anyway.
	if errors.Is(err, protocol.Denied) {
		own = q.topic.MaxMessage == jobwire.SQSMaxMessageBytes
	} else if err != nil {
		return none{}, err
	}
	// Nobody else reads the topic, so its delayed messages can be removed too.
	if other == "" && own {
		if err := x.purgeWithDelayed(queueNamed(q.name)); err != nil {
			return none{}, err
		}
		return none{}, x.purgeExpiredLetters(q.name)
	}
	delayed, err := x.countDelayed(q.name, int(q.topic.Partitions))
	if err != nil {
		return none{}, err
	}
	if delayed > 0 {
		return none{}, unsupportedOperation.errorf("The topic also has %s, which would lose the delayed messages. Repeat this when none is delayed, or purge the others with: millrace queues purge %s %s",
			cmp.Or(other, keptLog), q.name, subscription)
	}
	if err := lease.Purge(x.context(), x.session, queueNamed(q.name), 0); err != nil {
		return none{}, err
	}
	return none{}, x.purgeExpiredLetters(q.name)
}

// purgeExpiredLetters completes the purge of a dead-letter queue. Its letters outlast MessageRetentionPeriod in the
// broker's own queue, where SQS clients could not remove them otherwise. They stay if the user may not purge that queue.
func (x *exchange) purgeExpiredLetters(topic string) error {
	letters := lease.Queue{Topic: topic, Name: deadLetterSubscription}
	// Most queues have no letters, and asking first spares the audit log a refusal.
	_, err := lease.Labels(x.context(), x.session, letters)
	if err == nil {
		err = x.checkResumed()
	}
	if err == nil {
		err = lease.Purge(x.context(), x.session, letters, 0)
	}
	if err == nil || isMissing(err) || errors.Is(err, protocol.Denied) {
		return nil
	}
	return serviceUnavailable.errorf("The queue may not be purged completely: %v", err)
}

// purgeWithDelayed removes all messages of a queue, including the delayed ones. The client library first notes where
// the topic ends, and then asks the broker to purge up to there. A delayed message that comes due between those two
// steps is no longer delayed and lies beyond that end, so the first purge misses it and a second is needed. If only the
// second fails, the error tells the client that the purge is incomplete.
func (x *exchange) purgeWithDelayed(q lease.Queue) error {
	if err := lease.Purge(x.context(), x.session, q, protocol.PurgeDelayed); err != nil {
		return err
	}
	// If the gateway was suspended after the first purge, the second could remove messages sent long after the request.
	err := x.checkResumed()
	if err == nil {
		err = lease.Purge(x.context(), x.session, q, 0)
	}
	if err != nil { // err's own code would tell the client that nothing was purged
		return serviceUnavailable.errorf("The queue may not be purged completely: %v", err)
	}
	return nil
}

type pageInput struct {
	NextToken  string
	MaxResults *int
}

type listInput struct {
	pageInput
	QueueNamePrefix string
}

type listResult struct {
	QueueURLs []string `json:"QueueUrls,omitempty" xml:"QueueUrl" query:"queueUrls"`
	NextToken string   `json:",omitempty" xml:",omitempty"`
}

func listQueues(x *exchange, in *listInput) (listResult, error) {
	return x.list(in.pageInput, in.QueueNamePrefix, func(string) (bool, error) { return true, nil })
}

type sourcesInput struct {
	queueInput
	pageInput
}

type sourcesResult struct {
	QueueURLs []string `json:"queueUrls" xml:"QueueUrl"`
	NextToken string   `json:",omitempty" xml:",omitempty"`
}

// listDeadLetterSourceQueues serves ListDeadLetterSourceQueues: it lists the queues whose RedrivePolicy names the given
// queue. It examines the dead-letter setting of every queue that the user may see. A queue with unlimited attempts has
// no RedrivePolicy, and is left out.
func listDeadLetterSourceQueues(x *exchange, in *sourcesInput) (sourcesResult, error) {
	name, err := x.queueName(in.queueInput)
	if err == nil {
		_, err = x.showSubscription(name, subscription) // without the right for this, every source would be left out
	}
	if err != nil {
		return sourcesResult{}, err
	}
	out, err := x.list(in.pageInput, "", func(source string) (bool, error) {
		sub, err := x.showSubscription(source, subscription)
		target, attempts := deadLetterTarget(source, &sub.Spec)
		return target == name && attempts > 0, err
	})
	return sourcesResult(out), err
}

// list returns a page of the queues that have the prefix, for which match is true, and that the user may see. It goes
// through all topics and skips those that are no SQS queue. The token for the next page is the last name; as in SQS, it
// is returned only if MaxResults was given.
func (x *exchange) list(in pageInput, prefix string, match func(name string) (bool, error)) (out listResult, err error) {
	limit, err := bounded("MaxResults", in.MaxResults, 1, maxListed, maxListed)
	if err != nil {
		return out, err
	}
	if in.NextToken != "" && protocol.ValidTopic(in.NextToken) != nil {
		return out, invalidParameter.errorf("Invalid NextToken value.")
	}
	out.QueueURLs = []string{}
	ask, last := protocol.TopicList{After: in.NextToken}, ""
	for page := (protocol.TopicListReply{More: true}); page.More; page.More = page.More && len(page.Items) > 0 {
		if err := x.ask(protocol.OpTopicList, 0, "", &ask, &page); err != nil {
			return out, err
		}
		for _, topic := range page.Items {
			ask.After = topic.Name
			if !strings.HasPrefix(topic.Name, prefix) || protocol.ValidClientTopic(topic.Name) != nil {
				continue
			}
			matches := false
			if _, err = x.labelsOf(topic.Name); err == nil {
				matches, err = match(topic.Name)
			}
			switch {
			// Skip a topic that is no queue, is hidden from the user, or does not match.
			case isMissing(err), errors.Is(err, protocol.Denied), err == nil && !matches:
			case err != nil:
				return out, err
			case len(out.QueueURLs) < limit:
				out.QueueURLs, last = append(out.QueueURLs, x.queueURL(topic.Name)), topic.Name
			// The page is full, and there is a further queue.
			default:
				if in.MaxResults != nil {
					out.NextToken = last
				}
				return out, nil
			}
		}
	}
	return out, nil
}

// addTo adds the tags to a set of labels, and checks the limits of SQS on their length and on the number of tags in the
// set.
func (t tags) addTo(set settingrules.Labels) error {
	for key, value := range t {
		if key == "" || utf8.RuneCountInString(key) > 128 || utf8.RuneCountInString(value) > 256 || !isText(key) || !isText(value) {
			return invalidParameter.errorf("A tag has a key of 1 to 128 characters and a value of at most 256.")
		}
		set[tagLabel+key] = value
	}
	if len(tagsOf(set)) > maxTags {
		return invalidParameter.errorf("A queue has at most %d tags.", maxTags)
	}
	return nil
}

// tagsOf returns the SQS tags among a queue's labels. Tags share the labels with attributes and move tasks, and are
// told apart by their prefix.
func tagsOf(set settingrules.Labels) tags {
	all := tags{}
	for name, value := range set {
		if key, ok := strings.CutPrefix(name, tagLabel); ok {
			all[key] = value
		}
	}
	return all
}

type tagInput struct {
	queueInput
	Tags tags `form:"Tag"`
}

// tagQueue adds tags to a queue. It checks the limit on their number together with the existing tags, and sends only
// the new ones.
func tagQueue(x *exchange, in *tagInput) (none, error) {
	name, err := x.queueName(in.queueInput)
	if err != nil {
		return none{}, err
	}
	if len(in.Tags) == 0 {
		return none{}, missing("Tags")
	}
	stored, err := x.labelsOf(name)
	after, added := settingrules.Labels{}, settingrules.Labels{}
	maps.Copy(after, stored.Labels)
	if err := cmp.Or(err, in.Tags.addTo(after), in.Tags.addTo(added)); err != nil {
		return none{}, err
	}
	return none{}, x.label(name, nil, added)
}

type untagInput struct {
	queueInput
	TagKeys []string `form:"TagKey"`
}

func untagQueue(x *exchange, in *untagInput) (none, error) {
	name, err := x.queueName(in.queueInput)
	if err != nil {
		return none{}, err
	}
	if len(in.TagKeys) == 0 {
		return none{}, missing("TagKeys")
	}
	for i, key := range in.TagKeys {
		in.TagKeys[i] = tagLabel + key
	}
	return none{}, x.label(name, in.TagKeys, nil)
}

type tagsResult struct {
	Tags tags `json:",omitempty" xml:"Tag,omitempty"`
}

func listQueueTags(x *exchange, in *queueInput) (tagsResult, error) {
	name, err := x.queueName(*in)
	if err != nil {
		return tagsResult{}, err
	}
	stored, err := x.labelsOf(name)
	return tagsResult{tagsOf(stored.Labels)}, err
}
