package jsonschema

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func list(n int, item func(i int) string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = item(i)
	}
	return "[" + strings.Join(items, ",") + "]"
}

// spine nests a value to the left. The tag comes last, and is that of the last alternative.
func spine(depth int, leaf, right string) string {
	return strings.Repeat(`{"left":`, depth) + leaf + strings.Repeat(`,"right":`+right+`,"op":"sub"}`, depth)
}

// cost returns the steps that a valid value takes for each of its bytes.
func cost(t *testing.T, s *Schema, value string) int {
	v := new(validator)
	require.Nil(t, v.validate(s, []byte(value)))
	require.LessOrEqual(t, len(v.memo.results), v.memo.limit)
	return (baseSteps + (stepsPerByte+stepsPerAlternative*s.alternatives)*len(value) - int(v.steps)) / len(value)
}

// The schemas are those of Pydantic 2.14, Zod 4.6, and TypeBox 0.34 and 1.4. The scripts beside them print them.
func TestSchemaUnionsOfGeneratorsTakeLinearTime(t *testing.T) {
	var generators map[string]map[string]json.RawMessage
	for _, file := range []string{"testdata/choices-js.json", "testdata/choices-py.json"} {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(text, &generators))
	}
	require.Len(t, generators, 4)
	tree := spine(60, "1", spine(60, "1", "1"))
	for generator, schemas := range generators {
		for name, c := range map[string]struct {
			valid, invalid string
			cost           int
		}{
			"tree":     {tree, spine(100, "0.5", "1"), 3},
			"untagged": {tree, spine(100, "0.5", "1"), 60},
			"codes":    {list(5000, func(int) string { return `"JP"` }), `["JP","JQ"]`, 3},
			"events":   {list(1000, func(int) string { return `{"n":1,"kind":"BD"}` }), `[{"n":1,"kind":"BE"}]`, 3},
			"tuple":    {"[1," + tree + ",[]]", "[1,1,[1]]", 3},
		} {
			t.Run(generator+" "+name, func(t *testing.T) {
				s := mustCompile(t, string(schemas[name]))
				assert.Empty(t, s.ignored)
				assert.LessOrEqual(t, cost(t, s, c.valid), c.cost)
				violation := s.Validate([]byte(c.invalid))
				require.NotNil(t, violation)
				assert.NotEqual(t, ruleLimit, violation.Rule)
			})
		}
	}
}

func TestSchemaLongListsWithoutTagsStayWithinTheLimit(t *testing.T) {
	for _, c := range []struct{ keyword, alternative, value string }{
		{"oneOf", `{"type":"object","required":["k#"]}`, `{"k499":1}`},
		{"anyOf", `{"type":"integer","minimum":#,"maximum":#}`, `499`},
		{"anyOf", `{"pattern":"^a#$"}`, `"a499"`},
		{"anyOf", `{"const":[#]}`, `[499]`},
		{"allOf", `{"if":{"properties":{"k":{"const":#}}},"then":true}`, `{"k":1}`},
	} {
		alternatives := list(500, func(i int) string { return strings.ReplaceAll(c.alternative, "#", fmt.Sprint(i)) })
		s := mustCompile(t, `{"items":{"`+c.keyword+`":`+alternatives+`}}`)
		assert.Nil(t, s.Validate([]byte(list(200, func(int) string { return c.value }))), c.alternative)
	}
}

func TestSchemaWideUnionWithoutTagsStaysLinearWhenTheMemoIsFull(t *testing.T) {
	const width = 10
	union := `"anyOf":` + list(width+1, func(i int) string { return fmt.Sprintf(`{"$ref":"#/$defs/%d"}`, i) })
	definitions := `"0":{"type":"integer"}`
	for i := 1; i <= width; i++ { // only the last matches, and the others fail at the last member
		definitions += fmt.Sprintf(`,"%d":{"type":"object","properties":{"left":{%s},"right":{%[2]s},"op":%t}}`, i, union, i == width)
	}
	s := mustCompile(t, `{`+union+`,"$defs":{`+definitions+`}}`)
	for _, value := range []string{spine(120, "1", "1"), spine(10, "1", spine(100, "1", "1")), spine(10, "1", spine(10, "1", spine(10, "1", "1")))} {
		assert.Less(t, cost(t, s, value), 40)
	}
}

func TestSchemaIndexOfAHugeExpansionIsBounded(t *testing.T) {
	s := mustCompile(t, `{"$ref":"#/$defs/0",`+strings.Replace(chain(60, `{"anyOf":[NEXT,NEXT]}`), "true", `{"const":1}`, 1)+`}`)
	require.Nil(t, s.Validate([]byte("1")))
	require.NotEqual(t, ruleLimit, s.Validate([]byte("2")).Rule)
}

// A choice must give the verdict that follows from validating each alternative alone.
func TestSchemaIndexChangesNoVerdict(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var expand func(symbol rune, depth int) string
	expand = func(symbol rune, depth int) string {
		forms := []string{`1`, `1.0`, `2`, `"a"`, `null`, `{}`, `[§]`, `[§,§]`, `{"a":§}`, `{"b":§,"a":§}`}
		if symbol == '¶' {
			forms = []string{`{"const":§}`, `{"enum":[§,§]}`, `{"type":"integer","const":§}`, `{"const":2}`, `{"type":"object"}`, `true`,
				`{"properties":{"a":¶}}`, `{"type":"object","properties":{"a":¶,"b":¶}}`, `{"properties":{"a":{"const":§}}}`,
				`{"prefixItems":[¶,¶]}`, `{"allOf":[¶,¶]}`, `{"anyOf":[¶,¶]}`, `{"oneOf":[¶,¶],"anyOf":[¶]}`, `{"not":¶}`}
		}
		if depth <= 0 {
			forms = forms[:6]
		}
		var text strings.Builder
		for _, r := range forms[rng.IntN(len(forms))] {
			if r == '§' || r == '¶' {
				text.WriteString(expand(r, depth-1))
			} else {
				text.WriteRune(r)
			}
		}
		return text.String()
	}
	for range 1000 {
		var alone []*Schema
		alternatives := list(4, func(int) string {
			text := expand('¶', 2)
			alone = append(alone, mustCompile(t, text))
			return text
		})
		anyOf, oneOf := mustCompile(t, `{"anyOf":`+alternatives+`}`), mustCompile(t, `{"oneOf":`+alternatives+`}`)
		for range 20 {
			value, matches := []byte(expand('§', 2)), 0
			for _, s := range alone {
				if s.Validate(value) == nil {
					matches++
				}
			}
			require.Equal(t, matches > 0, anyOf.Validate(value) == nil, "%s: %s", alternatives, value)
			require.Equal(t, matches == 1, oneOf.Validate(value) == nil, "%s: %s", alternatives, value)
		}
	}
}
