package protocol_test

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

func TestAFilterMatchesValuesAndPrefixes(t *testing.T) {
	for text, values := range map[string]map[string]bool{
		"type=a.b,pay.*":         {"a.b": true, "a.bc": false, "A.b": false, "pay.": true, "pay.x": true, "pay": false, "": false},
		"type=*":                 {"": true, "\xff": true},
		`type=a\,b,\*,\\*,x\= y`: {"a,b": true, "a": false, "*": true, `\z`: true, "x= y": true},
		`type=\ é\ `:             {" é ": true, "é": false},
	} {
		p, err := match.Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, "type", p.Header)
		for value, want := range values {
			require.Equal(t, want, p.Matches([]byte(value)), "%s: %q", text, value)
		}
	}
	require.True(t, match.Same("t=a,b*,c", "t=c,a,b*,a"))
	for _, other := range []string{"", "t=a*", "u=a", "t=a,b"} {
		require.False(t, match.Same("t=a", other), other)
	}
}

func TestAnInvalidFilterIsRefusedWithTheReason(t *testing.T) {
	for text, reason := range map[string]string{
		"type":    "no =",
		"=a":      "name is empty",
		"t=":      "value 1 is empty",
		"t=a,":    "value 2 is empty",
		"t=a, b":  "space",
		"t =a":    "space",
		"t=a.*.b": "before its end",
		"t=a,u=b": "second =",
		"t,u=a":   "one header",
		"t*=a":    "one header",
		"t!=a":    "operator !=",
		`t=a\`:    "backslash",
		`t=a\.b`:  "backslash",
		"t=a\n":   "control",
		"t=\xff":  "UTF-8",

		"t=a" + strings.Repeat(",a", 1024): "1025 values",
		"t=" + strings.Repeat("a", 16383):  "16385 bytes",
		strings.Repeat("t", 256) + "=a":    "256 bytes",
	} {
		err := (&protocol.SubscriptionSpec{Name: "q", Match: text}).Check()
		require.ErrorIs(t, err, protocol.BadRequest, text)
		require.ErrorContains(t, err, reason, text)
	}
}

func TestASpecCarriesItsFilter(t *testing.T) {
	for _, deadLetter := range []string{"", "-", "failed"} {
		for _, filter := range []string{"", protocol.NoFilter, "t=a" + strings.Repeat(",a", 63)} {
			sent := protocol.SubscriptionInfo{Spec: protocol.SubscriptionSpec{Name: "q", DeadLetter: deadLetter, Match: filter}}
			var got protocol.SubscriptionInfo
			require.NoError(t, got.Decode(sent.AppendTo(nil)))
			require.NoError(t, got.Spec.Check())
			require.Equal(t, deadLetter, got.Spec.DeadLetter)
			require.Equal(t, filter, got.Spec.Match)
			require.Len(t, sent.AppendTo(nil), sent.Size())
		}
	}
}

func TestATaggedFilterIsDecodedIntoMatch(t *testing.T) {
	const (
		head   = "00 0001 71 00 0000000000000000" // kind, name, position
		filter = "4100 0000000000000009 4100 747970653d6f7264 4100 6500000000000000"
	)
	decode := func(text string) (spec protocol.SubscriptionSpec, err error) {
		b, err := hex.DecodeString(strings.ReplaceAll(head+text, " ", ""))
		require.NoError(t, err)
		err = spec.Decode(b)
		return spec, err
	}
	spec, err := decode("00000004 0101 0000000000000003" + filter + "0001 2d")
	require.NoError(t, err)
	require.Equal(t, protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 3}},
		DeadLetter: "-", Match: "type=orde"}, spec)

	for text, reason := range map[string]string{
		"00000003" + filter + "0004 00743d61":                       "both",
		"00000001 4100 0000000000000000 0000":                       "is empty",
		"00000001 4100 0000000000000009 0000":                       "9 bytes takes 3 items, not 1",
		"00000001 4100 ffffffffffffffff 0000":                       "longer than",
		"00000006" + filter + filter + "0000":                       "more than once",
		"00000002 4100 0000000000000003 4100 743d6100000000ff 0000": "padded",
		"00000003" + filter + "ffff" + strings.Repeat("61", 0xffff): "too long",
	} {
		_, err := decode(text)
		require.ErrorIs(t, err, protocol.BadRequest, reason)
		require.ErrorContains(t, err, reason)
	}
}
