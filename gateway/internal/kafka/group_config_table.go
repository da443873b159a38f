package kafka

import (
	"cmp"
	"errors"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const (
	shareResetConfig     = "share.auto.offset.reset"
	shareHeartbeatConfig = "share.heartbeat.interval.ms"
)

// groupConfig is a config of Kafka's groups.
type groupConfig struct {
	name     string
	form     configForm
	standard string             // the default, which is Kafka's
	setting  protocol.SettingID // of the group's queues; 0 = none
	doc      string
}

// The ranges are wider than Kafka's, whose bounds are configs of its brokers.
var groupConfigs = []groupConfig{
	{name: shareResetConfig, form: offsetResetForm, standard: "latest", doc: "Where the group starts in a topic that it has not read."},
	queueConfig("share.delivery.count.limit", protocol.SettingMaxAttempts, "5"),
	{name: shareHeartbeatConfig, form: rangeForm(100, protocol.MaxSession), standard: "5000", doc: "The time between a member's heartbeats."},
	{name: "share.isolation.level", form: wordForm("read_uncommitted", "read_committed"), standard: "read_uncommitted",
		doc: "Both levels read only committed messages."},
	queueConfig("share.partition.max.record.locks", protocol.SettingMaxInFlight, "2000"),
	queueConfig("share.record.lock.duration.ms", protocol.SettingVisibility, "30000"),
	{name: "share.renew.acknowledge.enable", form: wordForm("true"), standard: "true", doc: "A member can always renew its locks."},
	{name: kafkawire.ShareSessionConfig, form: rangeForm(protocol.MinSession, protocol.MaxSession),
		standard: strconv.FormatInt(kafkawire.DefaultShareSession.Milliseconds(), 10), doc: "How long a silent member stays in the group."},
}

// queueConfig returns the row of a share group's config that maps to the setting id of the group's queues. It accepts
// the setting's range, except for 0. standard is Kafka's default.
func queueConfig(name string, id protocol.SettingID, standard string) groupConfig {
	spec := id.Spec()
	return groupConfig{name: name, form: rangeForm(int64(max(spec.Min, 1)), int64(spec.Max)), standard: standard, setting: id,
		doc: "The millrace queue setting " + spec.Name + "."}
}

func findGroupConfig(name string) *groupConfig {
	if i := slices.IndexFunc(groupConfigs, func(g groupConfig) bool { return g.name == name }); i >= 0 {
		return &groupConfigs[i]
	}
	return nil
}

// groupValues has the configs that are set for a group.
type groupValues map[string]string

// text returns the value of a config in groupConfigs, or its default if no valid one is set.
func (v groupValues) text(name string) string {
	config := findGroupConfig(name)
	if _, err := config.form.parse(v[name]); err != nil {
		return config.standard
	}
	return v[name]
}

func (v groupValues) number(name string) uint64 {
	n, _ := findGroupConfig(name).form.parse(v.text(name)) // text returns only valid values
	return n
}

// settings returns the settings of a queue that the configs determine.
func (v groupValues) settings() (list protocol.SubscriptionSettings) {
	for _, config := range groupConfigs {
		if config.setting != 0 {
			list = append(list, protocol.Setting{ID: config.setting, Value: v.number(config.name)})
		}
	}
	return list
}

var offsetResetForm = configForm{kind: kmsg.ConfigTypeString, parse: func(text string) (uint64, error) {
	_, err := parseOffsetReset(text, time.Time{})
	return 0, err
}}

// byDuration matches the durations of ISO 8601 that Java reads, without signs.
var byDuration = regexp.MustCompile(`^by_duration:(?i:P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d{0,9})?)S)?)?)$`)

// parseOffsetReset converts a value of share.auto.offset.reset to the position at which a queue created at the time now
// starts. by_duration gives an age in ISO 8601. An age too large for a time.Duration means the start of the topic.
func parseOffsetReset(text string, now time.Time) (protocol.Position, error) {
	switch text {
	case "earliest":
		return protocol.Start, nil
	case "latest":
		return protocol.End, nil
	}
	parts := byDuration.FindStringSubmatch(text)
	// A text that ends with P or T matches the expression, but has no number after that letter.
	if parts == nil || strings.ContainsAny(text[len(text)-1:], "PpTt") {
		return protocol.Position{}, errors.New("the value must be earliest, latest or by_duration:PnDTnHnMnS")
	}
	var age float64
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, err := strconv.ParseFloat(cmp.Or(parts[i+1], "0"), 64)
		if err != nil {
			return protocol.Position{}, errors.New("the duration is too long")
		}
		age += n * float64(unit)
	}
	if age >= math.MaxInt64 {
		return protocol.Start, nil
	}
	return protocol.Since(now.Add(-time.Duration(age))), nil
}
