package manage

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file reads and writes the values of topic and queue settings as users type them.

// SettingRow returns the declaration of a setting, which says how its values are written. A program can pass settings of its
// own to package verb. Such a setting has no declaration, so it gets the type of a declared setting with the same unit.
func SettingRow(spec *protocol.SettingSpec) *settings.Row {
	if row := settings.Of(spec.ID); row != nil && row.Name == spec.Name {
		return row
	}
	isSwitch := spec.Unit == "count" && spec.Min == 0 && spec.Max == 1
	for _, row := range slices.Concat(settings.Topic[:], settings.Queue[:]) {
		if row.Unit == spec.Unit && (row.Kind == settings.Switch) == isSwitch {
			return &settings.Row{Type: row.Type, Min: row.Min}
		}
	}
	return &settings.Row{Type: settings.Of(protocol.SettingPartitions).Type}
}

// IsNamedSetting reports whether name is that of a setting, or of its flag with underscores.
func IsNamedSetting(spec *protocol.SettingSpec, name string) bool {
	flag := SettingRow(spec).Flag
	return name == spec.Name || flag != "" && name == strings.ReplaceAll(flag, "-", "_")
}

// ParseSetting reads the value of a setting with its unit: 7d, 1GiB, durable, 12,
// yes.
func ParseSetting(spec *protocol.SettingSpec, text string) (protocol.Setting, error) {
	var value uint64
	var err error
	switch row := SettingRow(spec); row.Kind {
	case settings.Switch:
		var on bool
		if on, err = parse.Bool(text); on {
			value = 1
		}
	case settings.Choice, settings.Durability, settings.Cleanup:
		value, err = parseWord(row, text)
	case settings.Rate:
		value, err = parse.Rate(text)
	case settings.Percent:
		var n int64
		n, err = parse.Count(strings.TrimSuffix(text, "%"))
		value = uint64(n)
	case settings.Duration:
		var d time.Duration
		d, err = parse.Duration(text)
		if err == nil && d%time.Millisecond != 0 {
			err = fmt.Errorf("whole milliseconds only")
		}
		value = uint64(d / time.Millisecond)
	case settings.Size:
		var n int64
		n, err = parse.Size(text)
		value = uint64(n)
	default:
		var n int64
		n, err = parse.Count(text)
		value = uint64(n)
	}
	// A negative number is reported as out of range, with the bounds, and not as malformed.
	negative := errors.Is(err, parse.ErrNegative)
	if err != nil && !negative {
		return protocol.Setting{}, fmt.Errorf("%s = %q: %w", spec.Name, text, err)
	}
	if negative || value < spec.Min || value > spec.Max {
		return protocol.Setting{}, fmt.Errorf("%s = %q: out of range: %s", spec.Name, text, SettingBounds(spec))
	}
	return protocol.Setting{ID: spec.ID, Value: value}, nil
}

// parseWord reads a setting whose values are words. The words are numbered from row.Min.
func parseWord(row *settings.Row, text string) (uint64, error) {
	if cleanup, ok := protocol.ParseCleanup(text); ok && row.Kind == settings.Cleanup {
		return uint64(cleanup), nil
	}
	i := slices.Index(row.Words, parse.Word(text))
	if i < 0 {
		return 0, fmt.Errorf("not one of %s%s", strings.Join(row.Words, ", "), parse.Suggestion(text, row.Words))
	}
	return row.Min + uint64(i), nil
}

// mostMillis is the longest time that a duration can tell, 292 years.
const mostMillis = uint64(1<<63-1) / uint64(time.Millisecond)

// SettingText writes a value as ParseSetting reads it.
func SettingText(spec *protocol.SettingSpec, value uint64) string {
	switch row := SettingRow(spec); row.Kind {
	case settings.Switch:
		return map[bool]string{true: "yes", false: "no"}[value != 0]
	case settings.Choice, settings.Durability, settings.Cleanup:
		if i := value - row.Min; i < uint64(len(row.Words)) {
			return row.Words[i]
		}
		return fmt.Sprintf("%s(%d)", row.Unit, value) // of a newer broker
	case settings.Rate:
		return parse.FormatRate(value)
	case settings.Percent:
		return fmt.Sprint(value, "%")
	case settings.Duration:
		return parse.FormatDuration(time.Duration(min(value, mostMillis)) * time.Millisecond)
	case settings.Size:
		return config.FormatSize(int64(min(value, 1<<62)))
	}
	return fmt.Sprint(value)
}

// SettingBounds says which values a setting takes.
func SettingBounds(spec *protocol.SettingSpec) string {
	row := SettingRow(spec)
	switch row.Kind {
	case settings.Switch:
		return "yes or no"
	case settings.Choice, settings.Cleanup:
		return strings.Join(row.Words, "; ")
	}
	text := SettingText(spec, spec.Min) + " to " + SettingText(spec, spec.Max)
	if spec.Max >= 1<<53 { // a bound of the format, not of use
		text = SettingText(spec, spec.Min) + " or more"
	}
	if spec.Zero != "" && row.Words == nil {
		text += "; 0 = " + spec.Zero
	}
	return text
}
