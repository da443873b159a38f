package annotate

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// TestBuildMakesEveryVectorFromItsWords: what a frame says in words makes the same bytes, for every
// frame of testdata/wire.
func TestBuildMakesEveryVectorFromItsWords(t *testing.T) {
	frames := 0
	for name, b := range wiretest.Vectors(t) {
		for len(b) > 0 {
			n, err := protocol.Bounds{}.Size(b)
			if err != nil || n == 0 || n > len(b) {
				break // hostile or legacy
			}
			words := Source(b[:n])
			again, err := Build(words, time.Time{})
			require.NoError(t, err, name)
			require.Equal(t, b[:n], again, "%s: %v", name, words)
			frames++
			line, err := Words(strings.Join(words, " "))
			require.NoError(t, err)
			require.Equal(t, words, line, "a line of text is the same words")
			wrong := protocol.Magic(b[0]).Spec() == nil || protocol.Magic(b[0]) == protocol.MagicPeer
			for p := range Explain(b[:n], -1) {
				wrong = wrong || p.Wrong
			}
			require.True(t, wrong || words[0] != "raw", "%s is whole and has words", name)
			b = b[n:]
		}
	}
	require.Greater(t, frames, 150)
}

func TestBuildReadsWhatPeopleWrite(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	build := func(line string) []byte {
		words, err := Words(line)
		require.NoError(t, err)
		b, err := Build(words, now)
		require.NoError(t, err, line)
		return b
	}
	var o protocol.Open
	f := build(`OPEN key="a b" partition=7 flags=noCreate correlation=9 # a comment`)
	require.Equal(t, "a b", string(f[29:32]))
	require.NoError(t, o.Decode(f[32:]))
	require.Equal(t, protocol.Open{Partition: 7, Flags: protocol.OpenNoCreate}, o)

	var s protocol.Subscribe
	require.NoError(t, s.Decode(build("SUBSCRIBE handle=1 from=-100 hasTo=true to.kind=time to.value=5 credit=0x10")[29:]))
	require.Equal(t, protocol.Subscribe{Subscription: 1, From: protocol.Last(100), HasTo: true, To: protocol.Position{Kind: protocol.PositionTime, Value: 5}, Credit: 16}, s)

	f = build(`PRODUCE handle=3 acks=durable key=k value="two words" lane=high deliverAt=+10s headers[0].name=h headers[0].value=hex:00`)
	h := protocol.HeaderOf(f)
	require.Equal(t, protocol.LevelDurable, h.Level())
	require.EqualValues(t, len(f)-29, h.RunBytes())
	n, err := protocol.CheckFrame(f[29:], 1<<20)
	require.NoError(t, err)
	require.Equal(t, len(f)-29, n)
	p := protocol.Frame(f[29:]).Prelude()
	require.Equal(t, protocol.LaneHigh, p.Lane)
	require.EqualValues(t, now.Add(10*time.Second).UnixNano(), p.DeliverAt)

	require.Equal(t, []byte{2, 1, 255}, build("raw hex:0201 hex:ff"[:12]+"ff"))
	require.EqualValues(t, 1<<32-1, protocol.HeaderOf(build("STATS payloadSize=max")).PayloadSize(), "sizes may lie")
	require.EqualValues(t, 2, build("RESPONSE opcode=OPEN status=UNKNOWN_TOPIC detail=no")[29+1], "a refusal has an Error")
	bad := build("DATA value=x tail.check=0x10")
	_, err = protocol.CheckStored(bad, 1<<20)
	require.ErrorIs(t, err, protocol.BadChecksum, "checks may lie")
}

func TestBuildSaysWhatItKnows(t *testing.T) {
	for line, want := range map[string]string{
		"":                                      "no frame given",
		"OPNE":                                  "is neither an opcode (HELLO",
		"OPEN partition":                        "expected field=value",
		"OPEN partition=1 partition=2":          "expected field=value",
		"OPEN partition=x":                      "neither a number",
		"OPEN partition=0x100000000":            "does not fit in 4 bytes",
		"OPEN topic=orders":                     "OPEN has no field topic; it has key",
		"SUBSCRIBE from=never":                  "position",
		"SUBSCRIBE from=start from.kind=1":      "conflicts with",
		"PRODUCE lane=highest value=x":          "critical, high",
		"PRODUCE deliverAt=tomorrow":            "is not a time",
		"OFFSETS items[70000].partition=1":      "at most 65536",
		"HELLO client=hex:0g":                   "invalid byte",
		"DATA records[0].value=zero:9999999999": "not a number of zeros",
		"PRODUCE frame.value=x frame.no=1":      "frame has no field no",
	} {
		words, err := Words(line)
		require.NoError(t, err)
		_, err = Build(words, time.Time{})
		require.ErrorContains(t, err, want, line)
	}
	_, err := Words(`OPEN key="orders`)
	require.ErrorContains(t, err, "unterminated quote")
}

func TestEveryNameOfEveryValueIsRead(t *testing.T) {
	for _, set := range []string{"opcode", "code", "control", "magic", "setting"} {
		for _, n := range valuesOf(set) {
			v, err := ParseValue(set, n.name, time.Time{})
			require.NoError(t, err)
			require.Equal(t, n.value, v)
		}
	}
	for _, s := range Values {
		v, err := ParseValue(s.Set, s.Name, time.Time{})
		require.NoError(t, err)
		require.Equal(t, s.Value, v)
		if s.Set == "layout" {
			continue // of which one byte holds the codec, too
		}
		v, err = ParseValue(s.Set, ValueText(s.Set, s.Value), time.Time{})
		require.NoError(t, err, "what is written is read")
		require.Equal(t, s.Value, v)
	}
}

func FuzzBuild(f *testing.F) {
	for _, b := range wiretest.Vectors(f) {
		if n, err := (protocol.Bounds{}).Size(b); err == nil && n > 0 && n <= len(b) {
			f.Add(strings.Join(Source(b[:n]), " "))
		}
	}
	f.Fuzz(func(t *testing.T, line string) {
		words, err := Words(line)
		if err != nil {
			return
		}
		b, err := Build(words, time.Unix(1, 0))
		if err != nil || len(b) > 1<<16 {
			return
		}
		again, err := Build(Source(b), time.Time{})
		require.NoError(t, err)
		require.Equal(t, b, again)
	})
}
