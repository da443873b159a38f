package annotate

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// TestAboutKnowsEveryRowOfTheTables by name and by number.
func TestAboutKnowsEveryRowOfTheTables(t *testing.T) {
	has := func(word, kind, name string) Topic {
		for _, topic := range About(word) {
			if topic.Kind == kind && topic.Name == name {
				require.NotEmpty(t, topic.Text+"x", word)
				return topic
			}
		}
		require.Fail(t, "not explained", "%s %s %s", word, kind, name)
		return Topic{}
	}
	for _, s := range protocol.Errors {
		has(s.Name, "code", s.Name)
		require.Equal(t, s.Text, has(fmt.Sprint(uint64(s.Code)), "code", s.Name).Text)
	}
	for _, s := range protocol.Opcodes {
		has(strings.ToLower(s.Name), "opcode", s.Name)
		topic := has(fmt.Sprintf("0x%02x", uint64(s.Opcode)), "opcode", s.Name)
		require.Equal(t, s.Since != 0, len(topic.Facts) > 0)
		if m := ArgsOf(s.Opcode); m != nil {
			require.Equal(t, "request."+m.Fields[0].Name, topic.Rows[0].Name)
		}
	}
	for _, s := range protocol.Classes {
		require.Len(t, has(fmt.Sprintf("0x%02X", uint64(s.Magic)), "class", s.Name).Rows, len(s.Fields))
	}
	for _, s := range protocol.Controls {
		has(s.Name, "control record", s.Name)
	}
	for _, m := range Messages {
		has(m.Name, "message", m.Name)
	}
	for _, name := range Names() {
		require.NotEmpty(t, About(name), name)
	}
	require.Len(t, About("17"), 3, "code OUT_OF_SEQUENCE, opcode TOPIC_ALTER and control record LEADER_ACK")
	require.Equal(t, []Fact{{"retriable", "no: the same request will not succeed unchanged"},
		{"from", "the expected sequence, with the received one in actual"},
		{"epoch", "its newest known epoch"}}, About("OUT_OF_SEQUENCE")[0].Facts)
	require.Empty(t, About("nothing of the kind"))
	require.Empty(t, About("0xffff"))
	require.Empty(t, About(""))
}

// TestMalformChangesEachFieldAndEachByte: of every vector that is whole, every number of every field
// is changed, every cut is made, and what must be refused is refused by the decoders.
func TestMalformChangesEachFieldAndEachByte(t *testing.T) {
	cases := 0
	for name, b := range wiretest.Vectors(t) {
		n, err := protocol.Bounds{}.Size(b)
		if err != nil || n == 0 || n != len(b) || protocol.Magic(b[0]).Spec() == nil {
			continue
		}
		if _, err := protocol.CheckStored(b, protocol.MaxDataFrame); protocol.Magic(b[0]) == protocol.MagicData && err != nil {
			continue // wrong already
		}
		fields, cut, values := map[string]bool{}, map[int]bool{}, map[string]map[uint64]bool{}
		before := string(b)
		for m := range Malform(b) {
			cases++
			fields[m.Field] = true
			for p := range Explain(b, 4) {
				if p.Number && p.Name == m.Field && len(m.Bytes) == len(b) {
					if values[p.Name] == nil {
						values[p.Name] = map[uint64]bool{}
					}
					var full [8]byte
					copy(full[8-len(p.Bytes):], m.Bytes[p.Pos:])
					values[p.Name][binary.BigEndian.Uint64(full[:])] = true
				}
			}
			if m.Field == "frame" && len(m.Bytes) < len(b) {
				cut[len(m.Bytes)] = true
			}
			require.NotEqual(t, before, string(m.Bytes), name)
			if m.Must && protocol.Magic(b[0]) == protocol.MagicData {
				_, err := protocol.CheckStored(m.Bytes, protocol.MaxDataFrame)
				require.Error(t, err, "%s: %s %s", name, m.Field, m.What)
			}
		}
		require.Equal(t, before, string(b), "the frame itself stays")
		for p := range Explain(b, 4) {
			require.True(t, !p.Number || p.Wrong || fields[p.Name], "%s: %s is never changed", name, p.Name)
			most := ^uint64(0) >> (64 - 8*min(8, len(p.Bytes)))
			if p.Number && !p.Wrong && p.Name != "magic" {
				for _, v := range []uint64{0, 1, p.Num - 1, p.Num + 1, most, 1 << 31, 1<<32 - 1} {
					require.True(t, v == p.Num || v > most || values[p.Name][v], "%s: %s is never %d", name, p.Name, v)
				}
			}
		}
		if len(b) < largeFrame {
			require.Len(t, cut, len(b), name)
		}
	}
	require.Greater(t, cases, 20_000)
	few := 0
	for range Malform(wiretest.Vector(t, "hello")) {
		if few++; few == 3 {
			break
		}
	}
	require.Equal(t, 3, few)
}

func TestMasksNameFieldsThatExist(t *testing.T) {
	known := map[string]bool{"check": true}
	var add func(fields []MessageField)
	add = func(fields []MessageField) {
		for _, f := range fields {
			known[f.Name] = true
			add(f.Items)
		}
	}
	for _, m := range Messages {
		add(m.Fields)
	}
	for _, c := range protocol.Classes {
		for _, f := range c.Fields {
			known[f.Name] = true
		}
	}
	for _, f := range append(append([]DataField{}, PreludeFields...), TailFields...) {
		known[f.Name] = true
	}
	for _, m := range Masks {
		frame, name, some := strings.Cut(m.Name, ".")
		if !some {
			name = frame
		} else {
			_, _, ok := namedValue("opcode", frame)
			require.True(t, ok, m.Name)
		}
		require.True(t, known[name], m.Name)
		require.NotEqual(t, Same, m.Freedom)
	}
	require.Equal(t, Moment, FreedomOf("OPEN", Part{Name: "x", Set: "time"}))
	require.Equal(t, Ident, FreedomOf("OPEN", Part{Name: "handle"}))
	require.Equal(t, Ident, FreedomOf("DELIVER", Part{Name: "leases[3].lease"}))
	require.Equal(t, Whim, FreedomOf("STATS", Part{Name: "items[2].value"}))
	require.Equal(t, Same, FreedomOf("TOPIC_LIST", Part{Name: "items[2].name"}))
	require.Equal(t, Same, FreedomOf("RESPONSE", Part{Name: "status"}))
	require.Equal(t, "id", Ident.String())
}
