package sqs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// The attributes that connect a queue with its dead-letter queue.
const (
	redrivePolicy      = "RedrivePolicy"
	redriveAllowPolicy = "RedriveAllowPolicy" // stored as a label
)

const maxAllowedSources = 10

// queueOfARN returns the name in the ARN of a queue, or "".
func queueOfARN(arn string) string {
	parts := strings.SplitN(arn, ":", 6)
	if len(arn) > 512 || len(parts) != 6 || parts[0] != "arn" || parts[2] != "sqs" || protocol.ValidClientTopic(parts[5]) != nil {
		return ""
	}
	return parts[5]
}

// parseRedrivePolicy validates a queue's RedrivePolicy, and returns the name of the dead-letter queue and the number of
// attempts after which a message goes there (10 by default, as in SQS). An empty policy removes the dead-letter queue,
// and gives zero values.
func parseRedrivePolicy(queue, text string) (target string, attempts uint64, err error) {
	if text == "" {
		return "", 0, nil
	}
	policy := struct {
		DeadLetterTargetArn string
		MaxReceiveCount     json.Number // also in quotes
	}{MaxReceiveCount: "10"}
	if json.Unmarshal([]byte(text), &policy) != nil {
		return "", 0, badRedrivePolicy("It must be a JSON object with deadLetterTargetArn and maxReceiveCount")
	}
	target = queueOfARN(policy.DeadLetterTargetArn)
	attempts, err = strconv.ParseUint(string(policy.MaxReceiveCount), 10, 64)
	switch limit := protocol.SettingMaxAttempts.Spec().Max; {
	case target == "" || target == protocol.NoDeadLetter:
		return "", 0, badRedrivePolicy("deadLetterTargetArn must be the ARN of a queue")
	case err != nil || attempts < 1 || attempts > limit:
		return "", 0, badRedrivePolicy(fmt.Sprintf("maxReceiveCount must be from 1 to %d", limit))
	case target == queue || isFIFO(target) != isFIFO(queue):
		return "", 0, badRedrivePolicy("The dead-letter queue must be another queue of the same type")
	}
	return target, attempts, nil
}

func badRedrivePolicy(reason string) error {
	return invalidParameter.errorf("Value for parameter RedrivePolicy is invalid. Reason: %s.", reason)
}

// formatRedrivePolicy returns the RedrivePolicy attribute for a dead-letter queue and a number of attempts. It returns
// "" if the attempts are unlimited (0) or dead messages are not kept, which SQS sees as having no policy.
func (x *exchange) formatRedrivePolicy(target string, attempts uint64) string {
	if attempts == 0 || target == protocol.NoDeadLetter {
		return ""
	}
	return fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":%d}`, x.arn(target), attempts)
}

// deadLetterTarget returns the topic that gets a subscription's dead letters, and after how many attempts.
func deadLetterTarget(queue string, spec *protocol.SubscriptionSpec) (string, uint64) {
	return cmp.Or(spec.DeadLetter, queue+protocol.DeadLetterSuffix), spec.Settings.Get(protocol.SettingMaxAttempts)
}

// allowPolicy says which queues may name a queue in their RedrivePolicy.
type allowPolicy struct {
	Permission string   `json:"redrivePermission"`
	Sources    []string `json:"sourceQueueArns,omitzero"`
}

// normalizeAllowPolicy validates a RedriveAllowPolicy. An empty one, or "false", removes the policy.
func normalizeAllowPolicy(text string) (string, error) {
	if text == "" || strings.EqualFold(text, "false") {
		return "", nil
	}
	var p allowPolicy
	var reason string
	switch {
	case json.Unmarshal([]byte(text), &p) != nil || !slices.Contains([]string{"allowAll", "denyAll", "byQueue"}, p.Permission):
		reason = "It must be a JSON object whose redrivePermission is allowAll, denyAll or byQueue"
	case (p.Permission == "byQueue") != (len(p.Sources) > 0) || len(p.Sources) > maxAllowedSources:
		reason = fmt.Sprintf("byQueue needs 1 to %d sourceQueueArns, and the other permissions take none", maxAllowedSources)
	case slices.ContainsFunc(p.Sources, func(arn string) bool { return queueOfARN(arn) == "" }):
		reason = "sourceQueueArns must be ARNs of queues"
	default:
		normal, err := json.Marshal(p)
		return string(normal), err
	}
	return "", invalidAttributeValue.errorf("Invalid value for the parameter RedriveAllowPolicy. Reason: %s.", reason)
}

// allows reports whether a dead-letter queue's stored RedriveAllowPolicy lets the queue source use it. Without a policy
// every queue may, and with one that cannot be parsed none may.
func allows(policy, source string) bool {
	var p allowPolicy
	if json.Unmarshal([]byte(policy), &p) != nil {
		return policy == ""
	}
	return p.Permission == "allowAll" || slices.ContainsFunc(p.Sources, func(arn string) bool { return queueOfARN(arn) == source })
}

// checkTarget refuses a dead-letter queue that does not exist, or does not admit the source.
func (x *exchange) checkTarget(source string, c *queueChange) error {
	if c.target == "" {
		return nil
	}
	stored, err := x.labelsOf(c.target)
	switch {
	case isMissing(err):
		return badRedrivePolicy("Dead letter target does not exist")
	case err == nil && !allows(stored.Labels[attributeLabel+redriveAllowPolicy], source):
		return badRedrivePolicy(fmt.Sprintf("The RedriveAllowPolicy of %s does not allow %s to use it as a dead-letter queue", c.target, source))
	}
	return err
}
