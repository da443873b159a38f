package protocol_test

import (
	"bytes"
	"cmp"
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// deepSize is how much memory a decoded value holds, in bytes: what its slices have room for
// and its texts.
func deepSize(v reflect.Value) int {
	switch v.Kind() {
	case reflect.Pointer:
		return int(v.Elem().Type().Size()) + deepSize(v.Elem())
	case reflect.String:
		return v.Len()
	case reflect.Slice:
		n := v.Cap() * int(v.Type().Elem().Size())
		for i := range v.Len() {
			n += deepSize(v.Index(i))
		}
		return n
	case reflect.Struct:
		n := 0
		for _, field := range v.Fields() {
			n += deepSize(field)
		}
		return n
	}
	return 0
}

// fuzzMessage holds a decoder to its promises: memory in proportion to the bytes whatever they
// claim, refusals with BAD_REQUEST, and what is accepted survives encoding and is what the
// table of layouts says.
func fuzzMessage(f *testing.F, name string) {
	sample := cmp.Or(samples()[name], messages()[name]).AppendTo(nil)
	f.Add(sample)
	f.Add(sample[:len(sample)/2])
	f.Add(append(bytes.Clone(sample), sample...))
	f.Add(bytes.Repeat([]byte{0xFF}, 64))
	for _, r := range messageRejects(f) {
		if r.decoder == name {
			f.Add(r.b)
		}
	}
	kind := reflect.TypeOf(messages()[name]).Elem()
	f.Fuzz(func(t *testing.T, b []byte) {
		m, again, given := reflect.New(kind).Interface().(message), reflect.New(kind).Interface().(message), bytes.Clone(b)
		err := m.Decode(b)
		limit := 8*len(b) + 512
		if err != nil { // the bytes that justified a count may have been read as a text
			limit += len(b)
		}
		require.LessOrEqual(t, deepSize(reflect.ValueOf(m)), limit)
		if err != nil {
			require.ErrorIs(t, err, BadRequest)
			return
		}
		listed := annotate.MessageByName(name) != nil
		if listed {
			requireExplained(t, name, b)
		}
		require.Equal(t, given, b)
		encoded := m.AppendTo(nil)
		if mayHaveTaggedFilter := bytes.Contains(b, []byte{0x41, 0x00}); !mayHaveTaggedFilter { // that is encoded in the released form
			require.Len(t, encoded, len(b))
		}
		if listed {
			clear(b) // a client's message is a copy
		}
		require.NoError(t, again.Decode(encoded))
		require.Equal(t, m, again)
	})
}

// requireExplained checks that the table of layouts reads an accepted payload to its end.
func requireExplained(t *testing.T, name string, b []byte) {
	end := 0
	for p := range annotate.ExplainMessage(annotate.MessageByName(name), b) {
		require.False(t, p.Wrong, "%s %s", p.Name, p.Value)
		end = p.Pos + len(p.Bytes)
	}
	require.Equal(t, len(b), end)
}

func FuzzLeases(f *testing.F) {
	f.Add((&Grant{1, 2, 3, 4}).AppendTo((&Grant{5, 6, 7, 8}).AppendTo(nil)))
	for _, r := range queueRejects() {
		if r.decoder == "leases" {
			f.Add(r.b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		given := []Grant{{1, 2, 3, 4}}
		list, err := DecodeGrants(given, b)
		if err != nil {
			require.ErrorIs(t, err, BadRequest)
			require.Equal(t, given, list, "nothing of a malformed table is used")
			return
		}
		var again []byte
		for i := range list[1:] {
			require.Greater(t, list[1+i].End(), list[1+i].Base)
			again = list[1+i].AppendTo(again)
		}
		require.True(t, bytes.Equal(b, again))
	})
}

func FuzzError(f *testing.F) {
	f.Add(uint16(Denied), (&Error{Code: Denied, Detail: "detail", Actual: 1, Limit: 2, Setting: "setting", From: 3, To: 4, Epoch: 5, Hint: "hint"}).AppendTo(nil))
	f.Add(uint16(0), bytes.Repeat([]byte{0xFF}, 64))
	f.Add(uint16(math.MaxUint16), slicesOf(0, 2, 'h', 'i'))
	f.Fuzz(func(t *testing.T, code uint16, b []byte) {
		var e, again Error
		if err := e.Decode(Code(code), b); err != nil {
			require.ErrorIs(t, err, BadRequest)
			return
		}
		require.NotEmpty(t, e.Error())
		requireExplained(t, "Error", b)
		encoded := e.AppendTo(nil)
		require.LessOrEqual(t, len(encoded), MaxFrameUnauthenticated-HeaderSize)
		require.NoError(t, again.Decode(Code(code), encoded))
		for text, clipped := range map[*string]string{&e.Detail: again.Detail, &e.Setting: again.Setting, &e.Hint: again.Hint} {
			if len(*text) > maxErrorText {
				require.InDelta(t, maxErrorText, len(clipped), utf8.UTFMax)
				*text = (*text)[:len(clipped)]
			}
		}
		require.Equal(t, e, again)
	})
}

func slicesOf(b ...byte) []byte { return b }

func FuzzGroupOffsets(f *testing.F) {
	f.Add(AppendGroupOffsets(nil, []GroupOffset{{"billing", 4999, 0}, {"", math.MaxUint64, 7}}))
	f.Add(AppendGroupOffsets(nil, nil))
	f.Add(bytes.Repeat([]byte{0xFF}, 64))
	f.Fuzz(func(t *testing.T, b []byte) {
		var list []GroupOffset
		err := DecodeGroupOffsets(b, func(g GroupOffset) { list = append(list, g) })
		if err != nil {
			require.ErrorIs(t, err, BadRequest)
			require.Empty(t, list, "nothing of a malformed record is used")
			return
		}
		require.Equal(t, b, AppendGroupOffsets([]byte{}, list))
		requireExplained(t, "GroupOffsets", b)
	})
}

func FuzzLegacyHello(f *testing.F) {
	for _, v := range legacyVectors() {
		if hello, ok := v.w.(legacyHello); ok {
			f.Add(hello.encode())
		}
	}
	f.Add(append([]byte{3, 255}, strings.Repeat("x", 600)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, n, err := ParseLegacyHello(b)
		if err != nil {
			require.ErrorIs(t, err, BadFrame)
			return
		}
		if n == 0 {
			require.Less(t, len(b), 525, "the longest handshake is known to be whole")
			return
		}
		require.Equal(t, b[:n], h.AppendTo(nil))
		for p := range annotate.ExplainLegacyHello(b) {
			require.False(t, p.Wrong, p.Value)
		}
	})
}

func FuzzPosition(f *testing.F) {
	for _, s := range []string{"start", "end", "45678", "-100", "-15m", "-1d12h", "@2026-11-30T10:00Z", "@2026-11-30", "@1ns", "@", "-", "18446744073709551616"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		p, err := ParsePosition(s, noon)
		if err != nil {
			require.ErrorIs(t, err, BadRequest)
			return
		}
		again, err := ParsePosition(p.String(), noon)
		require.NoError(t, err, p.String())
		require.Equal(t, p, again)
		m := Subscribe{From: p}
		require.NoError(t, m.Decode(m.AppendTo(nil)), "what the grammar gives the wire takes")
		require.Equal(t, p, m.From)
	})
}

func FuzzDuration(f *testing.F) {
	for _, s := range []string{"250ms", "7d", "1d12h", "100000d", "100000d2562047h", "-1s", "9999999999h", "d"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		d, err := ParseDuration(s)
		if err == nil {
			require.GreaterOrEqual(t, d, d*0)
			require.Equal(t, d, max(d, 0), "%q", s)
		}
	})
}

func FuzzTopicName(f *testing.F) {
	for _, s := range []string{"orders", "..", "a/b", "\x00", "_x", strings.Repeat("a", 201)} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		err := ValidTopic(s)
		if errors.Is(err, BadName) {
			require.Error(t, ValidClientTopic(s))
			return
		}
		require.NoError(t, err)
		require.NotContains(t, s, "/")
		require.NotContains(t, s, "\\")
		require.NotContains(t, s, "\x00")
		require.NotContains(t, []string{"", ".", ".."}, s)
		require.LessOrEqual(t, len(s), MaxName)
	})
}
