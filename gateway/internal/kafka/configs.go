package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// describedSize is the memory of the configs of one topic in a response, in bytes.
const describedSize = 4 << 10

// topicConfig is a config of Kafka's topics that is a setting of ours.
type topicConfig struct {
	name    string
	setting protocol.SettingID
	form    configForm

	// brokerDefault says that the broker's configuration has the default, which only an admin may read. The built-in
	// default is no substitute: it could remove messages that the operator meant to keep.
	brokerDefault bool
}

var topicConfigs = []topicConfig{
	{"cleanup.policy", protocol.SettingCleanup, policyForm, false},
	{"delete.retention.ms", protocol.SettingDeleteRetention, numberForm, false},
	{"max.message.bytes", protocol.SettingMaxMessageBytes, numberForm, true},
	{"message.timestamp.type", protocol.SettingLogAppendTime, timestampForm, false},
	{"min.cleanable.dirty.ratio", protocol.SettingMinDirty, ratioForm, false},
	{"retention.bytes", protocol.SettingRetentionBytes, limitForm(-1), true},
	{"retention.ms", protocol.SettingRetention, limitForm(-1), true},
	{"segment.bytes", protocol.SettingSegmentBytes, numberForm, true},
	{"segment.ms", protocol.SettingSegmentAge, limitForm(math.MaxInt64), true},
}

// fixedConfigs cannot change. They are accepted with the values that say what millrace does, and shown with the first.
var fixedConfigs = []struct {
	name   string
	kind   kmsg.ConfigType
	values []string
}{
	{"compression.type", kmsg.ConfigTypeString, []string{"producer", "uncompressed"}},
	{"min.compaction.lag.ms", kmsg.ConfigTypeLong, []string{"0"}},
	{"unclean.leader.election.enable", kmsg.ConfigTypeBoolean, []string{"false"}},
}

// minInSync is always a majority of the replicas. Any value up to that is accepted, because it asks for no more.
const minInSync = "min.insync.replicas"

// configForm converts between Kafka's text and our number.
type configForm struct {
	kind   kmsg.ConfigType
	parse  func(string) (uint64, error)
	format func(uint64) string
}

var numberForm = configForm{kmsg.ConfigTypeLong, func(text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0, errors.New("expected a whole number that is not negative")
	}
	return n, nil
}, func(n uint64) string { return strconv.FormatUint(n, 10) }}

// limitForm is that of a limit. We write "none" as 0, and Kafka as none; its 0 is the lowest limit.
func limitForm(none int64) configForm {
	return configForm{kmsg.ConfigTypeLong, func(text string) (uint64, error) {
		if text == strconv.FormatInt(none, 10) || text == strconv.FormatInt(math.MaxInt64, 10) {
			return 0, nil
		}
		n, err := numberForm.parse(text)
		return max(n, 1), err
	}, func(n uint64) string {
		if n == 0 {
			return strconv.FormatInt(none, 10)
		}
		return numberForm.format(n)
	}}
}

var ratioForm = configForm{kmsg.ConfigTypeDouble, func(text string) (uint64, error) {
	ratio, err := strconv.ParseFloat(text, 64)
	if err != nil || !(ratio >= 0 && ratio <= 1) {
		return 0, errors.New("expected a number from 0 to 1")
	}
	return uint64(math.Round(100 * ratio)), nil
}, func(percent uint64) string { return strconv.FormatFloat(float64(percent)/100, 'f', -1, 64) }}

var timestampTypes = []string{"CreateTime", "LogAppendTime"}

var timestampForm = configForm{kmsg.ConfigTypeString, func(text string) (uint64, error) {
	if i := slices.Index(timestampTypes, text); i >= 0 {
		return uint64(i), nil
	}
	return 0, errors.New("expected CreateTime or LogAppendTime")
}, func(on uint64) string { return timestampTypes[min(on, 1)] }}

var policyForm = configForm{kmsg.ConfigTypeList, func(text string) (uint64, error) {
	var policy protocol.Cleanup
	for word := range strings.SplitSeq(text, ",") {
		switch strings.TrimSpace(word) {
		case "compact":
			policy |= protocol.CleanupCompact
		case "delete":
			policy |= protocol.CleanupDelete
		default:
			return 0, errors.New("expected delete, compact or both")
		}
	}
	return uint64(policy), nil
}, func(n uint64) string {
	return map[protocol.Cleanup]string{protocol.CleanupDelete: "delete", protocol.CleanupCompact: "compact",
		protocol.CleanupCompact | protocol.CleanupDelete: "compact,delete"}[protocol.Cleanup(n)]
}}

// settingOf returns a setting, or its built-in default if the list leaves it out.
func settingOf(settings protocol.TopicSettings, id protocol.SettingID) uint64 {
	if value, set := settings.Get(id); set {
		return value
	}
	return id.Spec().Default
}

// replicas returns how many copies of a topic the broker is asked to keep.
func (c *conn) replicas(settings protocol.TopicSettings) uint64 {
	if c.broker.Hello().Features&protocol.FeatureRoutes == 0 {
		return 1
	}
	return settingOf(settings, protocol.SettingReplicas)
}

// describeSettings returns the configs of a topic.
func (c *conn) describeSettings(settings protocol.TopicSettings) (configs []kmsg.DescribeConfigsResponseResourceConfig) {
	add := func(name, value string, kind kmsg.ConfigType, fixed, isDefault bool) {
		source := kmsg.ConfigSourceDynamicTopicConfig
		if isDefault {
			source = kmsg.ConfigSourceDefaultConfig
		}
		configs = append(configs, kmsg.DescribeConfigsResponseResourceConfig{Name: name, Value: &value, ConfigType: kind, ReadOnly: fixed, IsDefault: isDefault, Source: source})
	}
	for _, t := range topicConfigs {
		value := settingOf(settings, t.setting)
		add(t.name, t.form.format(value), t.form.kind, false, value == t.setting.Spec().Default)
	}
	for _, f := range fixedConfigs {
		add(f.name, f.values[0], f.kind, true, true)
	}
	add(minInSync, numberForm.format(c.replicas(settings)/2+1), kmsg.ConfigTypeInt, true, true)
	return configs
}

// configChange is one entry of a request that creates or alters a topic.
type configChange struct {
	name  string
	op    kmsg.IncrementalAlterConfigOp
	value *string
}

// changedSettings converts changes to a topic that has the settings now.
func changedSettings(now protocol.TopicSettings, changes []configChange) (changed protocol.TopicSettings, err error) {
	for _, change := range changes {
		var s protocol.TopicSettings
		if s, err = change.convert(now); err == nil {
			changed = append(changed, s...)
			err = changed.Check()
		}
		if err != nil {
			return nil, refuse(kerr.InvalidConfig, "%.100s: %v", change.name, err)
		}
	}
	return changed, nil
}

// convert returns the setting that makes the change, or none if the change asks for what is always so.
func (change configChange) convert(now protocol.TopicSettings) (protocol.TopicSettings, error) {
	reset, text := change.op == kmsg.IncrementalAlterConfigOpDelete, ""
	switch {
	case reset:
	case change.value == nil:
		return nil, errors.New("the value is null")
	case change.op < 0 || change.op > kmsg.IncrementalAlterConfigOpSubtract:
		return nil, fmt.Errorf("unknown operation %d", change.op)
	case change.op != kmsg.IncrementalAlterConfigOpSet && change.name != "cleanup.policy":
		return nil, errors.New("values can be appended to and subtracted from cleanup.policy only")
	default:
		text = strings.TrimSpace(*change.value)
	}
	i := slices.IndexFunc(topicConfigs, func(t topicConfig) bool { return t.name == change.name })
	if i < 0 {
		return nil, checkFixed(change.name, text, reset, now)
	}
	t := topicConfigs[i]
	if reset && t.brokerDefault {
		return nil, errors.New("the gateway cannot read the broker's default: set a value instead")
	} else if reset {
		return protocol.TopicSettings{{ID: t.setting, Value: t.setting.Spec().Default}}, nil
	}
	value, err := t.form.parse(text)
	switch change.op {
	case kmsg.IncrementalAlterConfigOpAppend:
		value |= settingOf(now, t.setting)
	case kmsg.IncrementalAlterConfigOpSubtract:
		value = settingOf(now, t.setting) &^ value
	}
	return protocol.TopicSettings{{ID: t.setting, Value: value}}, err
}

// checkFixed refuses a config that is not a setting, unless it says what millrace does anyway.
func checkFixed(name, text string, reset bool, now protocol.TopicSettings) error {
	if name == minInSync {
		majority := settingOf(now, protocol.SettingReplicas)/2 + 1
		if n, err := numberForm.parse(text); !reset && (err != nil || n < 1 || n > majority) {
			return fmt.Errorf("millrace waits for a majority of the replicas, so the value must be 1 to %d", majority)
		}
		return nil
	}
	for _, f := range fixedConfigs {
		if f.name == name && (reset || slices.Contains(f.values, text)) {
			return nil
		} else if f.name == name {
			return fmt.Errorf("millrace supports only %s", strings.Join(f.values, " and "))
		}
	}
	return errors.New("millrace does not support this topic config")
}

var errOnlyTopics = refuse(kerr.InvalidRequest, "millrace has Kafka configs only for topics")

func (c *conn) describeConfigs(ctx context.Context, q *kmsg.DescribeConfigsRequest, r *kmsg.DescribeConfigsResponse) error {
	if err := c.request.reserve(ctx, len(q.Resources)*describedSize); err != nil {
		return err
	}
	for _, in := range q.Resources {
		out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		var err error
		switch in.ResourceType {
		case kmsg.ConfigResourceTypeBroker: // it has none, and tools that show a cluster ask first
		case kmsg.ConfigResourceTypeTopic:
			var info protocol.TopicInfo
			if info, err = c.describeTopic(ctx, in.ResourceName); err == nil {
				out.Configs = slices.DeleteFunc(c.describeSettings(info.Settings), func(d kmsg.DescribeConfigsResponseResourceConfig) bool {
					return len(in.ConfigNames) > 0 && !slices.Contains(in.ConfigNames, d.Name)
				})
			}
		default:
			err = errOnlyTopics
		}
		out.ErrorCode, out.ErrorMessage = errorCode(err), errorMessage(err)
		r.Resources = append(r.Resources, out)
	}
	return nil
}

// alterConfigs leaves the configs that the request omits as they are, while Kafka resets them. See brokerDefault.
func (c *conn) alterConfigs(ctx context.Context, q *kmsg.AlterConfigsRequest, r *kmsg.AlterConfigsResponse) error {
	for _, in := range q.Resources {
		var changes []configChange
		for _, config := range in.Configs {
			changes = append(changes, configChange{name: config.Name, value: config.Value})
		}
		out := kmsg.AlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminError(c.alter(ctx, in.ResourceType, in.ResourceName, changes, q.ValidateOnly))
		r.Resources = append(r.Resources, out)
	}
	return nil
}

func (c *conn) incrementalAlterConfigs(ctx context.Context, q *kmsg.IncrementalAlterConfigsRequest, r *kmsg.IncrementalAlterConfigsResponse) error {
	for _, in := range q.Resources {
		var changes []configChange
		for _, config := range in.Configs {
			changes = append(changes, configChange{config.Name, config.Op, config.Value})
		}
		out := kmsg.IncrementalAlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminError(c.alter(ctx, in.ResourceType, in.ResourceName, changes, q.ValidateOnly))
		r.Resources = append(r.Resources, out)
	}
	return nil
}

// alter makes all changes to a topic, or none.
func (c *conn) alter(ctx context.Context, kind kmsg.ConfigResourceType, topic string, changes []configChange, validateOnly bool) error {
	if kind != kmsg.ConfigResourceTypeTopic {
		return errOnlyTopics
	}
	info, err := c.describeTopic(ctx, topic)
	if err != nil {
		return err
	}
	changed, err := changedSettings(info.Settings, changes)
	if err != nil || validateOnly {
		return err
	}
	return c.broker.ask(ctx, protocol.OpTopicAlter, 0, topic, &changed, nil)
}
