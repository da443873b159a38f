package annotate

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func FuzzExplain(f *testing.F) {
	for _, b := range wiretest.Vectors(f) {
		f.Add(b, 0, false)
		f.Add(b, 3, true)
		if len(b) > protocol.HeaderSize && protocol.Magic(b[0]) == protocol.MagicProduce {
			f.Add(b[protocol.HeaderSize:], -1, false)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte, records int, mend bool) {
		if mend {
			b = wiretest.Fit(b)
		}
		pos, parts, wrong := 0, 0, false
		for p := range Explain(b, records) {
			wrong = wrong || p.Wrong
			require.GreaterOrEqual(t, p.Pos, pos, "parts do not overlap")
			require.True(t, wrong || p.Pos == pos, "nor leave bytes out, unless something is wrong")
			if !p.Wrong {
				pos = p.Pos + len(p.Bytes)
			}
			require.Equal(t, string(b[p.Pos:p.Pos+len(p.Bytes)]), string(p.Bytes))
			parts++
			require.LessOrEqual(t, parts, len(b)+64)
		}
		require.NoError(t, Describe(io.Discard, Explain(b, records), Style{}))
		if _, err := protocol.CheckFrame(b, protocol.DefaultMessageBytes); err == nil {
			require.False(t, wrong, "an accepted frame has nothing wrong")
		}
		for p := range ExplainLegacyFrame(b) {
			require.LessOrEqual(t, p.Pos+len(p.Bytes), len(b))
		}
	})
}
