package annotate

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func TestMessageTableIsComplete(t *testing.T) {
	names := map[string]bool{}
	for i, m := range Messages {
		require.False(t, names[m.Name], m.Name)
		names[m.Name] = true
		require.NotEmpty(t, m.Text, m.Name)
		require.NotEmpty(t, m.Fields, m.Name)
		require.Same(t, &Messages[i], MessageByName(strings.ToLower(m.Name)))
		requireFields(t, m.Name, m.Fields)
	}
	require.Nil(t, MessageByName("Nothing"))
	for _, o := range protocol.Opcodes { // what the opcode table names is in the message table
		for _, text := range []string{o.Args, o.Result} {
			for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(" ,;", r) }) {
				if strings.ToUpper(word[:1]) == word[:1] && strings.ToUpper(word) != word {
					require.True(t, names[word], "%s names %s, which is no message", o.Name, word)
				}
			}
		}
	}
	require.Equal(t, "Subscribe", ArgsOf(protocol.OpSubscribe).Name)
	require.Equal(t, "SubscribeReply", ResultOf(protocol.OpSubscribe).Name)
	require.Nil(t, ArgsOf(protocol.OpClose))
	require.Nil(t, ArgsOf(protocol.Opcode(0xFFFF)))
	require.Nil(t, ResultOf(protocol.Opcode(0xFFFF)))
}

func requireFields(t *testing.T, name string, fields []MessageField) {
	for _, f := range fields {
		switch f.Type {
		case "u8", "u16", "u32", "u64":
			requireSet(t, name+"."+f.Name, f.Means)
		case "str":
		case "list":
			require.NotEmpty(t, f.Items)
			requireFields(t, name+"."+f.Name, f.Items)
		default:
			require.NotNil(t, MessageByName(f.Type), "%s.%s", name, f.Name)
		}
	}
}

// requireSet checks that a field's set of values exists.
func requireSet(t *testing.T, field, set string) {
	switch set {
	case "", "time", "opcode", "code", "control", "magic", "setting", "check", "keyLen", "valueLen", "lag", "stop", "page", "pause":
		return
	}
	for _, v := range Values {
		if v.Set == set {
			return
		}
	}
	require.Fail(t, "no such set of values", "%s: %q", field, set)
}

func TestDataFieldTablesAgreeWithTheCodec(t *testing.T) {
	every := protocol.Prelude{Layout: 0x0A, Codec: 0x0B, Opcode: 0x0C0D, ProducerID: 1, ProducerEpoch: 2, FirstSequence: 3, DeliverAt: 4, ExpireAt: 5, Lane: 6, Ticket: 7}
	flags := uint8(0)
	for _, f := range PreludeFields {
		flags |= f.Flag
	}
	for every.Flags = range flags + 1 {
		size := 0
		for _, f := range PreludeFields {
			if f.Flag&every.Flags == f.Flag {
				size += f.Size
			}
		}
		require.Len(t, every.AppendTo(nil), size)
	}
	for bit := range 8 { // the codec takes the flags of the table and no other
		_, err := protocol.CheckStored(wiretest.Frame(protocol.Prelude{Flags: 1 << bit}, "", nil, 0), protocol.MaxDataFrame)
		require.Equal(t, flags&(1<<bit) != 0, err == nil, "flag 0x%02x: %v", 1<<bit, err)
	}
	sum := func(fields []DataField) (n int) {
		for _, f := range fields {
			n += f.Size
			requireSet(t, f.Name, f.Means)
		}
		return n
	}
	var empty protocol.Batch
	size := empty.Size()
	require.NoError(t, empty.Add(nil, nil, nil))
	require.Equal(t, empty.Size()-size, sum(RecordFields), "a record of nothing is its prefix")
	require.Equal(t, protocol.TailSize, sum(TailFields))
	require.Equal(t, len((&protocol.Prelude{Flags: flags}).AppendTo(nil)), sum(PreludeFields))
	require.Equal(t, reflect.TypeFor[protocol.Stamp]().NumField()-2+1, len(TailFields), "the tail is the stamp without timestamp and offset, and the check")
}

func TestValuesAreUniqueInTheirSets(t *testing.T) {
	numbers, names := map[[2]any]bool{}, map[[2]any]bool{}
	count := map[string]int{}
	for _, v := range Values {
		require.False(t, numbers[[2]any{v.Set, v.Value}], "%s %d", v.Set, v.Value)
		require.False(t, names[[2]any{v.Set, v.Name}], "%s %s", v.Set, v.Name)
		numbers[[2]any{v.Set, v.Value}], names[[2]any{v.Set, v.Name}] = true, true
		count[v.Set]++
		if v.Bit {
			require.Zero(t, v.Value&(v.Value-1), "%s %s is one bit", v.Set, v.Name)
		}
	}
	for set, typ := range map[string]string{"level": "Level", "position kind": "PositionKind", "partition state": "PartitionState", "layout": "Layout", "deliver flags": "DeliverFlags",
		"subscription kind": "SubscriptionKind", "settle verb": "SettleVerb", "settled verb": "SettledVerb", "message state": "MessageState",
		"subscription action": "SubscriptionAction", "trace kind": "TraceKind", "trace event": "TraceEventKind", "group phase": "GroupPhase", "cleanup state": "CleanupState"} {
		require.Equal(t, wiretest.Constants(t, "..", typ), count[set], "each constant of %s has a row", typ)
	}
	require.Equal(t, int(protocol.Lanes), count["lane"])
	name := map[string]func(v uint64) fmt.Stringer{
		"level":               func(v uint64) fmt.Stringer { return protocol.Level(v) },
		"partition state":     func(v uint64) fmt.Stringer { return protocol.PartitionState(v) },
		"lane":                func(v uint64) fmt.Stringer { return protocol.Lane(v) },
		"subscription kind":   func(v uint64) fmt.Stringer { return protocol.SubscriptionKind(v) },
		"settle verb":         func(v uint64) fmt.Stringer { return protocol.SettleVerb(v) },
		"settled verb":        func(v uint64) fmt.Stringer { return protocol.SettledVerb(v) },
		"cleanup state":       func(v uint64) fmt.Stringer { return protocol.CleanupState(v) },
		"message state":       func(v uint64) fmt.Stringer { return protocol.MessageState(v) },
		"subscription action": func(v uint64) fmt.Stringer { return protocol.SubscriptionAction(v) },
		"trace kind":          func(v uint64) fmt.Stringer { return protocol.TraceKind(v) },
		"trace event":         func(v uint64) fmt.Stringer { return protocol.TraceEventKind(v) },
	}
	for _, v := range Values {
		if of := name[v.Set]; of != nil {
			require.Equal(t, of(v.Value).String(), v.Name, v.Set)
		}
	}
	for set, of := range name {
		require.Contains(t, of(99).String(), "99", "%s: a number that nobody has named is told", set)
	}
}

func TestValueText(t *testing.T) {
	for _, c := range []struct {
		set  string
		v    uint64
		want string
	}{
		{"", 7, "7"}, {"level", 2, "durable (2)"}, {"level", 9, "unknown (9)"}, {"opcode", 3, "OPEN (0x03)"}, {"opcode", 0x999, "OPCODE_2457 (0x999)"},
		{"code", 7, "UNKNOWN_TOPIC (7)"}, {"control", 1, "NOOP (1)"}, {"magic", 1, "DATA (0x01)"}, {"magic", 2, "unknown (0x02)"},
		{"setting", 2, "retention (2)"}, {"setting", 99, "unknown (99)"}, {"layout", 0x51, "opaque (1), codec 5"}, {"check", 255, "00000000000000ff"},
		{"prelude flags", 0, "none (0)"}, {"prelude flags", 0x89, "producer + lane + unknown (0x89)"}, {"bool", 1, "true (1)"},
		{"keyLen", 65535, "no key (65535)"}, {"keyLen", 5, "5"}, {"valueLen", 0xFFFFFFFF, "tombstone (4294967295)"}, {"lag", protocol.LagUnknown, "at least that much (4294967295)"},
		{"stop", protocol.NoStop, "never (18446744073709551615)"}, {"page", protocol.NoStop, "none (18446744073709551615)"}, {"page", 3, "3"},
		{"pause", protocol.BackoffMillis, "the queue's (4294967295)"}, {"lane", 0, "critical (0)"}, {"lane", 5, "unknown (5)"}, {"setting", 257, "max_attempts (257)"}, {"time", 0, "0"}, {"time", 1 << 63, "9223372036854775808"},
		{"time", wiretest.At, "1796032800000000000 = 2026-11-30T10:00:00Z"},
	} {
		require.Equal(t, c.want, ValueText(c.set, c.v))
	}
}
