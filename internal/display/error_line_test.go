package display_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/millrace-mq/millrace/internal/display"
)

func TestErrorLineSurvivesEveryClip(t *testing.T) {
	const heading = "Traceback (most recent call last):\n"
	python := strings.Repeat("  File \"/app/é.py\", line 7, in pay\n    charge(order)\n    ^^^^^^\n", 30)
	java := strings.Repeat("\tat shop.Pay.run(Pay.java:7)\n", 50)
	node := strings.Repeat("    at pay (/app/pay.js:7:3)\n", 50)
	const goStack = "\n\ngoroutine 1 [running]:\nmain.main()\n\t/app/main.go:7 +0x1d\n"
	for _, c := range []struct{ text, want string }{
		{"", ""},
		{"\n timed out \nafter 3 s", "timed out"},
		{heading + python + "KeyError: 'total'\n", "KeyError: 'total'"},
		{strings.ReplaceAll(heading+python+"KeyError: 'a'\nnote", "\n", "\r\n"), "KeyError: 'a'"},
		{"rejected: " + heading + python + "KeyError: 'total'", "rejected: KeyError: 'total'"},
		{"starting\n" + heading + python + "KeyError: 1\n\nDuring handling:\n\n" + heading + python + "Bad: 2", "Bad: 2"},
		{"ge(order)\n" + python + "KeyError: 'the start was cut'", "KeyError: 'the start was cut'"},
		{"app.Bad: the end was cut\n" + heading + python, "app.Bad: the end was cut"},
		{"  + Exception Group " + heading + "  |   File \"a.py\", line 1\n  | ExceptionGroup: two\n  +-+--- 1 ---\n" +
			"    | " + heading + "    |   File \"a.py\", line 2\n    | ValueError: one\n    +------", "ValueError: one"},
		{"KeyError: 'total'\n  at pay (app/pay.py:7)", "KeyError: 'total'"},
		{"panic: nil map" + goStack, "panic: nil map"},
		{strings.Repeat("a line of the log\n", 80) + "panic: nil map" + goStack, "panic: nil map"},
		{"log\nException in thread \"main\" a.Failed: pay\n" + java, "a.Failed: pay"},
		{"a.Failed: pay\n" + java + "Caused by: a.B\n" + java + "Caused by: a.Refused: db\n" + java,
			"a.Failed: pay; caused by a.Refused: db"},
		{"a.Failed: a.Refused: db\n" + java + "Caused by: a.Refused: db\n" + java, "a.Failed: a.Refused: db"},
		{"TypeError: no total\n" + node, "TypeError: no total"},
		{"/app/pay.js:7\n  throw e;\n  ^\n\nTypeError: no total\n" + node + "\nNode.js v26.0.0", "TypeError: no total"},
		{"syntax error\nSELECT FROM\n       ^\nHINT: name a column", "syntax error"},
	} {
		assert.Equal(t, c.want, display.ErrorLine(c.text))
		for _, limit := range []int{64, 256, 1024} {
			short := display.ClipError(c.text, limit)
			assert.LessOrEqual(t, len(short), limit)
			assert.Equal(t, c.want, display.ErrorLine(short), "%d bytes: %q", limit, short)
		}
	}
	assert.Contains(t, display.ClipError(heading+python+"KeyError: 1", 256), heading+`  File "/app`, "the stack's start stays")
}
