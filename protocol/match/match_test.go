package match_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/match"
)

func TestSearchAgreesWithComparingEveryValue(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	word := func(least int) (w string) {
		for range least + rng.IntN(5) {
			w += string(rune('a' + rng.IntN(3)))
		}
		return w
	}
	for range 300 {
		var values []string
		for range 1 + rng.IntN(30) {
			values = append(values, word(1)+strings.Repeat("*", rng.IntN(2)))
		}
		p, err := match.Parse("h=" + strings.Join(values, ","))
		require.NoError(t, err)
		var marked match.ValueSet
		unmatched := slices.Compact(slices.Sorted(slices.Values(values)))
		for range 10 {
			header := word(0)
			takes := func(value string) bool {
				prefix, isPrefix := strings.CutSuffix(value, "*")
				return value == header || isPrefix && strings.HasPrefix(header, prefix)
			}
			want := slices.ContainsFunc(values, takes)
			require.Equal(t, want, p.Matches([]byte(header)), "%q in %q", header, values)
			require.Equal(t, want, p.Mark([]byte(header), &marked))
			unmatched = slices.DeleteFunc(unmatched, takes)
		}
		require.ElementsMatch(t, unmatched, slices.Collect(p.Unmarked(&marked)))
	}
}

func TestMatchingAllocatesNothing(t *testing.T) {
	p, err := match.Parse("h=a,b*,c")
	require.NoError(t, err)
	value, marked := []byte(strings.Repeat("b", 100)), new(match.ValueSet)
	require.Zero(t, testing.AllocsPerRun(10, func() { p.Mark(value, marked) }))
}

func TestRefusalsSuggestFiltersThatWork(t *testing.T) {
	refusal := func(written string) string {
		err := match.RefuseForeign(written)
		require.Error(t, err, written)
		escaped := match.Escaped(written)
		require.NoError(t, match.RefuseForeign(escaped))
		require.True(t, match.Same(written, escaped), escaped)
		require.Equal(t, written, match.Stored(escaped))
		return err.Error()
	}
	for written, meant := range map[string]string{
		"type=order.>":                 "type=order.*",
		"type=order.#,payment.*":       "type=order.*,payment.*",
		"type=order.%":                 "type=order.*",
		"type=#":                       "type=*",
		"type=order.+":                 "type=order.*",
		"type=.*":                      "type=*",
		"type=^order..*":               "type=order.*",
		"type=^order.placed$":          "type=order.placed",
		"type=order.placed|order.paid": "type=order.placed,order.paid",
		"type=order.(placed|paid)":     "type=order.placed,order.paid",
		"type='order.placed','a'":      "type=order.placed,a",
		`"type=order.placed"`:          "type=order.placed",
	} {
		_, suggested, _ := strings.Cut(refusal(written), "you probably mean ")
		suggested, _, _ = strings.Cut(suggested, ";")
		require.Equal(t, meant, suggested, written)
		require.NoError(t, match.RefuseForeign(suggested))
		p, err := match.Parse(suggested)
		require.NoError(t, err)
		require.True(t, p.Matches([]byte("order.placed")), suggested)
	}
	for _, written := range []string{"type=%.placed", "type=order/+/eu", "type=order.[a-z]+", "type=order.{a,b}", "type=order.pa?d"} {
		require.Contains(t, refusal(written), "only exact values and prefixes", written)
	}
	for _, plain := range []string{"", "-", "type=*", "type=order.*,a b", "lang=c#,c++", "type=application/ld+json", "name=o'brien", `type=a\,b`} {
		require.NoError(t, match.RefuseForeign(plain), plain)
		require.Equal(t, plain, match.Stored(plain))
	}
	require.Contains(t, refusal(`type=a\\|b`), `write a\\\|b`)
	_, err := match.Parse(`type=order\..*`)
	require.ErrorContains(t, err, "escapes nothing")
}

func TestNarrows(t *testing.T) {
	for _, pair := range [][2]string{{"", "h=*"}, {"h=a,b", "h=a"}, {"h=a*", "h=a,ab*"}, {"h=a", "g=a"}} {
		require.True(t, match.Narrows(pair[0], pair[1]), pair)
	}
	for _, pair := range [][2]string{{"h=a", "-"}, {"h=a", "h=b,a"}, {"h=ab*,ac", "h=a*"}} {
		require.False(t, match.Narrows(pair[0], pair[1]), pair)
	}
}
