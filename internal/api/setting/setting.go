// Package setting reads and writes the values of topic and queue settings as users type them.
package setting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/base/parse"
	"github.com/millrace-mq/millrace/internal/message/topicsettings"
	"github.com/millrace-mq/millrace/protocol"
)

// Parse reads the value of a setting with its unit: 7d, 1GiB, durable, 12,
// yes.
func Parse(spec *protocol.SettingSpec, text string) (protocol.Setting, error) {
	var value uint64
	var err error
	switch {
	case IsSwitch(spec):
		var on bool
		if on, err = parse.Bool(text); on {
			value = 1
		}
	case spec.Unit == "level":
		level, ok := protocol.ParseLevel(text)
		if !ok || level == protocol.LevelTopic {
			return protocol.Setting{}, fmt.Errorf("%s = %q: not one of %s%s", spec.Name, text, strings.Join(LevelNames, ", "), Suggestion(text, LevelNames))
		}
		value = uint64(level)
	case spec.Unit == "cleanup":
		cleanup, ok := protocol.ParseCleanup(text)
		if !ok {
			return protocol.Setting{}, fmt.Errorf("%s = %q: not one of %s%s", spec.Name, text, strings.Join(CleanupNames, ", "), Suggestion(text, CleanupNames))
		}
		value = uint64(cleanup)
	case Words(spec) != nil:
		words := Words(spec)
		i := slices.Index(words, parse.Word(text))
		if i < 0 {
			return protocol.Setting{}, fmt.Errorf("%s = %q: not one of %s%s", spec.Name, text, strings.Join(words, ", "), Suggestion(text, words))
		}
		value = uint64(i)
	case spec.Unit == "per day":
		value, err = parse.Rate(text)
	case spec.Unit == "percent":
		var n int64
		n, err = config.ParseCount(strings.TrimSuffix(text, "%"))
		value = uint64(n)
	case spec.Unit == "ms":
		var d time.Duration
		d, err = config.ParseDuration(text)
		if err == nil && d%time.Millisecond != 0 {
			err = fmt.Errorf("whole milliseconds only")
		}
		value = uint64(d / time.Millisecond)
	case spec.Unit == "bytes":
		var n int64
		n, err = config.ParseSize(text)
		value = uint64(n)
	default:
		var n int64
		n, err = config.ParseCount(text)
		value = uint64(n)
	}
	negative := errors.Is(err, parse.ErrNegative)
	if err != nil && !negative {
		return protocol.Setting{}, fmt.Errorf("%s = %q: %w", spec.Name, text, err)
	}
	if negative || value < spec.Min || value > spec.Max {
		return protocol.Setting{}, fmt.Errorf("%s = %q: out of range: %s", spec.Name, text, Bounds(spec))
	}
	return protocol.Setting{ID: spec.ID, Value: value}, nil
}

// IsSwitch tells whether a setting is on or off.
func IsSwitch(spec *protocol.SettingSpec) bool {
	return spec.Unit == "count" && spec.Min == 0 && spec.Max == 1
}

// Words returns the names of the values from 0 on, for a setting that takes one of a few words; otherwise nil.
func Words(spec *protocol.SettingSpec) []string {
	switch spec.Unit {
	case "policy":
		return protocol.PolicyNames
	case "hash":
		return topicsettings.KeyHashNames
	case "codec":
		return []string{protocol.CompressionProducer.String(), protocol.CompressionNone.String(), protocol.CompressionLZ4.String()}
	case "replicas":
		return []string{protocol.ReplicaAckQuorum.String(), protocol.ReplicaAckLeader.String()}
	}
	return nil
}

// LevelNames are the levels that a topic can have.
var LevelNames = []string{protocol.LevelNone.String(), protocol.LevelWritten.String(), protocol.LevelDurable.String(), protocol.LevelQuorum.String()}

// CleanupNames are the ways to clean up.
var CleanupNames = []string{protocol.CleanupDelete.String(), protocol.CleanupCompact.String(), (protocol.CleanupDelete | protocol.CleanupCompact).String()}

// mostMillis is the longest time that a duration can tell, 292 years.
const mostMillis = uint64(1<<63-1) / uint64(time.Millisecond)

// Text writes a value as Parse reads it.
func Text(spec *protocol.SettingSpec, value uint64) string {
	if IsSwitch(spec) {
		return map[bool]string{true: "yes", false: "no"}[value != 0]
	}
	switch spec.Unit {
	case "level":
		return protocol.Level(value).String()
	case "cleanup":
		return protocol.Cleanup(value).String()
	case "policy":
		return protocol.RetentionPolicy(value).String()
	case "replicas":
		return protocol.ReplicaAck(value).String()
	case "hash":
		return protocol.KeyHash(value).String()
	case "codec":
		return protocol.Compression(value).String()
	case "per day":
		return parse.FormatRate(value)
	case "percent":
		return fmt.Sprint(value, "%")
	case "ms":
		return config.FormatDuration(time.Duration(min(value, mostMillis)) * time.Millisecond)
	case "bytes":
		return config.FormatSize(int64(min(value, 1<<62)))
	}
	return fmt.Sprint(value)
}

// Bounds says which values a setting takes.
func Bounds(spec *protocol.SettingSpec) string {
	switch {
	case IsSwitch(spec):
		return "yes or no"
	case spec.Unit == "cleanup":
		return strings.Join(CleanupNames, "; ")
	case Words(spec) != nil:
		return strings.Join(Words(spec), "; ")
	}
	text := Text(spec, spec.Min) + " to " + Text(spec, spec.Max)
	if spec.Max >= 1<<53 { // a bound of the format, not of use
		text = Text(spec, spec.Min) + " or more"
	}
	if spec.Zero != "" && spec.Unit != "level" {
		text += "; 0 = " + spec.Zero
	}
	return text
}

// Suggestion returns "; did you mean NAME?" for the name that word most likely misspells, or nothing.
func Suggestion(word string, names []string) string {
	if near := config.Nearest(word, names); near != "" && !slices.Contains(names, word) {
		return "; did you mean " + near + "?"
	}
	return ""
}
