package promtest_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/promtest"
)

const good = `# HELP a_total Things, "quoted" \\ and\nlong.
# TYPE a_total counter
a_total{x="a\"b\\c\nd",y="2"} 3
a_total{x="b"} 0
# HELP g_bytes Bytes.
# TYPE g_bytes gauge
g_bytes -1.5e+06
# HELP h_seconds Times.
# TYPE h_seconds histogram
h_seconds_bucket{op="r",le="0.1"} 1
h_seconds_bucket{op="r",le="+Inf"} 4
h_seconds_sum{op="r"} 9.5
h_seconds_count{op="r"} 4
`

func TestTextIsRead(t *testing.T) {
	text, err := promtest.Parse(good)
	require.NoError(t, err)
	require.Equal(t, 3.0, text.Value("a_total", "x", "a\"b\\c\nd", "y", "2"))
	require.Equal(t, -1.5e6, text.Value("g_bytes"))
	require.Equal(t, 4.0, text.Value("h_seconds_count", "op", "r"))
	require.True(t, math.IsNaN(text.Value("a_total")))
	require.True(t, math.IsNaN(text.Value("none")))
}

func TestWhatIsNotRightIsRefused(t *testing.T) {
	head := "# HELP a_total A.\n# TYPE a_total counter\n"
	gauge := "# HELP g A.\n# TYPE g gauge\n"
	histogram := "# HELP h A.\n# TYPE h histogram\n"
	for name, text := range map[string]string{
		"no HELP":             "a_total 1\n",
		"no TYPE":             "# HELP a_total A.\na_total 1\n",
		"TYPE first":          "# TYPE a_total counter\n# HELP a_total A.\na_total 1\n",
		"twice":               head + "a_total 1\n" + head + "a_total{x=\"1\"} 1\n",
		"series twice":        head + "a_total{x=\"1\",y=\"2\"} 1\na_total{y=\"2\",x=\"1\"} 1\n",
		"other family":        head + "b_total 1\n",
		"name of a counter":   "# HELP a A.\n# TYPE a counter\na 1\n",
		"negative counter":    head + "a_total -1\n",
		"NaN of a counter":    head + "a_total NaN\n",
		"gauge as a total":    "# HELP g_total A.\n# TYPE g_total gauge\ng_total 1\n",
		"bad escape":          gauge + "g{x=\"\\t\"} 1\n",
		"open label":          gauge + "g{x=\"1} 1\n",
		"label twice":         gauge + "g{x=\"1\",x=\"2\"} 1\n",
		"label name":          gauge + "g{1x=\"1\"} 1\n",
		"empty label":         gauge + "g{x=\"\"} 1\n",
		"no number":           gauge + "g one\n",
		"time":                gauge + "g 1 1700000000\n",
		"end":                 gauge + "g 1",
		"not cumulative":      histogram + "h_bucket{le=\"1\"} 5\nh_bucket{le=\"+Inf\"} 4\nh_sum 1\nh_count 4\n",
		"not ascending":       histogram + "h_bucket{le=\"2\"} 1\nh_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 1\nh_sum 1\nh_count 1\n",
		"count is not +Inf's": histogram + "h_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 4\nh_sum 1\nh_count 5\n",
		"no +Inf":             histogram + "h_bucket{le=\"1\"} 1\nh_bucket{le=\"2\"} 1\nh_sum 1\nh_count 1\n",
		"no sum":              histogram + "h_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 1\nh_count 1\n",
		"plain line":          histogram + "h 1\n",
		"unknown type":        "# HELP s A.\n# TYPE s summary\ns 1\n",
	} {
		_, err := promtest.Parse(text)
		require.Error(t, err, name)
	}
}
