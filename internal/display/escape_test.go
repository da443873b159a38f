package display_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/display"
)

func TestEscapingDoesNotDependOnHowTextIsSplit(t *testing.T) {
	const text = "a\x1b[2J\r\x00\x7f\u009b\u202e\u2066\u2028\xff\xe2\x80 é€😀\ufffd\t\\\n"
	const want = `a\u001b[2J\u000d\u0000\u007f\u009b\u202e\u2066\u2028\xff\xe2\x80 é€😀` + "\ufffd\t\\\n"
	require.Equal(t, want, display.Escape(text))
	require.Equal(t, want, display.Escape(want))
	for size := 1; size <= len(text); size++ {
		var out strings.Builder
		w := display.NewWriter(&out)
		for rest := text; rest != ""; {
			n, err := w.Write([]byte(rest[:min(size, len(rest))]))
			require.NoError(t, err)
			rest = rest[n:]
		}
		require.Equal(t, want, out.String(), "writes of %d bytes", size)
	}
}

func TestEscapedJSONHasTheSameValue(t *testing.T) {
	const value = "\\\x7f\u009b\u202e\x1b"
	line, err := json.Marshal(value)
	require.NoError(t, err)
	var got string
	require.NoError(t, json.Unmarshal(display.Append(nil, line), &got))
	require.Equal(t, value, got)
}

func TestFormulasAreToldFromNumbers(t *testing.T) {
	for _, cell := range []string{"=1+1", "+A1", "-1+1", "@SUM(A1)", "\tx", "\rx", " =1", "\n=1", "＝1", "-Inf", "-1\n"} {
		require.True(t, display.IsFormula(cell), "%q", cell)
	}
	for _, cell := range []string{"", "-", "-1", "+1.5", "-.5e-3", "a=b", "1+1", "'=1", "\xff"} {
		require.False(t, display.IsFormula(cell), "%q", cell)
	}
}
