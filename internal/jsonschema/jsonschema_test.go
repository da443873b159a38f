package jsonschema

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func mustCompile(t testing.TB, document string) *Schema {
	s, err := Compile([]byte(document))
	require.NoError(t, err, document)
	return s
}

// The schemas and verdicts are those of Zod 4.6, Zod 3.25 with zod-to-json-schema, and Pydantic 2.14.
func TestSchemaAsGeneratorsWriteIt(t *testing.T) {
	for _, g := range readGroups(t, "testdata/generated.json") {
		assert.NoError(t, g.run(t), g.Description)
	}
}

// chain returns definitions 0 to n, each of which refers to the next as link says.
func chain(n int, link string) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, `"%d":%s,`, i, strings.ReplaceAll(link, "NEXT", fmt.Sprintf(`{"$ref":"#/$defs/%d"}`, i+1)))
	}
	return fmt.Sprintf(`"$defs":{%s"%d":true}`, b.String(), n)
}

var verdicts = []struct{ schema, value, want string }{ // want is the path and the rule, or empty
	{`{"properties":{"a b":{"items":{"minimum":1}}}}`, `{"a b":[1,0]}`, `$["a b"][1] minimum`},
	{`{"additionalProperties":false}`, `{"x":1}`, `$.x additionalProperties`},
	{`{"allOf":[{"properties":{"a":true}}],"unevaluatedProperties":false}`, `{"a":1,"b":2}`, `$.b unevaluatedProperties`},
	{`{"prefixItems":[true],"contains":{"const":2},"unevaluatedItems":false}`, `[1,2,3]`, `$[2] unevaluatedItems`},
	{`{"anyOf":[{"type":"null"},{"required":["a"]}]}`, `{}`, `$ required`},
	{`true`, ``, `$ json`},
	{`true`, `[1,]`, `$ json`},
	{`true`, `{"a":1,"\u0061":2}`, `$.a json`},
	{`true`, "\"\xff\"", `$ json`},
	{`true`, `"\ud800"`, `$ json`},
	{`{"maxLength":1,"const":"😀"}`, `"\ud83d\ude00"`, ``},
	{`{"maximum":9007199254740992}`, `9007199254740993`, `$ maximum`},
	{`{"multipleOf":0.01}`, `19.99`, ``},
	{`{"multipleOf":1024,"type":"integer"}`, `1e999999999999999999`, ``},
	{`{"multipleOf":3}`, `1e999999999999999999`, `$ multipleOf`},
	{`{"exclusiveMinimum":0}`, `1e-999999999999999999`, ``},
	{`{"uniqueItems":true}`, `[{"a":10,"b":0},{"b":-0.0,"a":0.1e2}]`, `$ uniqueItems`},
	{`{"pattern":"^\\s[^]\\cJ\\u{1F600}[[:]$"}`, `"\u00a0\n\n😀["`, ``},
	{`{"pattern":"^\\d{02}-a{01,003}b{0}$"}`, `"12-aaa"`, ``},
	{`{"pattern":"^\\€[\\é]\\\n{x}$"}`, `"€é\n{x}"`, ``},
	{`{"pattern":"^.$"}`, `"\r"`, `$ pattern`},
	{`{"pattern":"^(a+)+$"}`, `"` + strings.Repeat("a", 5000) + `b"`, `$ pattern`},
	{`{"pattern":"(?=.*x)"}`, `"` + strings.Repeat("a", 5000) + `"`, `$ limit`},
	{`true`, `1e1000000000000000000`, `$ limit`},
	{`true`, strings.Repeat("[", maxDepth) + strings.Repeat("]", maxDepth), ``},
	{`true`, strings.Repeat("[", maxDepth+1), `$ limit`},
	{`{"not":{"$ref":"#/$defs/0"},` + chain(60, `{"allOf":[NEXT,NEXT]}`) + `}`, `1`, `$ not`},
	{`{"not":{"pattern":"(?=.*x)"}}`, `"` + strings.Repeat("a", 5000) + `"`, `$ limit`},
	{`{"dependencies":{"a":["b"]}}`, `{"a":1}`, `$ dependencies`},
	{`{"dependencies":{"a":["b"],"b":{"maxProperties":1}}}`, `{"a":1,"b":1}`, `$ maxProperties`},
	{`{"dependencies":{"a":["b"],"b":false}}`, `{"c":1}`, ``},
	{`{"properties":{"a":{"$id":"/page","required":["id"]},"b":{"$id":"/page"}}}`, `{"a":{"id":1},"b":{}}`, ``},
	{`{"properties":{"a":{"$id":"/page","required":["id"]},"b":{"$id":"/page"}}}`, `{"a":{}}`, `$.a required`},
	{`{"items":[true],"additionalItems":false}`, `[1,2]`, `$[1] additionalItems`},
	{`{"anyOf":[{"enum":[1,2]},{"type":"null"}]}`, `3`, `$ enum`},
	{`{"$ref":"#/$defs/0",` + chain(maxNesting, `NEXT`) + `}`, `1`, `$ limit`},
}

func TestSchemaVerdicts(t *testing.T) {
	for _, c := range verdicts {
		got := ""
		if v := mustCompile(t, c.schema).Validate([]byte(c.value)); v != nil {
			got = v.Path + " " + v.Rule
		}
		assert.Equal(t, c.want, got, "%.80s: %.80s", c.schema, c.value)
	}
}

func TestSchemaRefusals(t *testing.T) {
	const draft7 = `{"$schema":"http://json-schema.org/draft-07/schema#",`
	const draft2020 = `{"$schema":"https://json-schema.org/draft/2020-12/schema",`
	for schema, want := range map[string]string{
		`{"items":{"$ref":"other.json"}}`:       `$.items.$ref: $ref "other.json" is remote`,
		`{"$ref":"#/missing"}`:                  "refers to nothing",
		`{"$dynamicRef":"#a"}`:                  "$dynamicRef is not supported",
		draft2020 + `"dependencies":{}}`:        "use dependentRequired",
		`{"dependencies":{"a":{"$ref":"#"}}}`:   "leads back",
		`{"items":[true],"prefixItems":[true]}`: "use prefixItems",
		`{"allOf":[{"$id":"a"},{"$id":"a","minimum":1},{"$id":"a","minimum":1},{"$ref":"a"}]}`: "names two schemas",
		`{"allOf":[{"$anchor":"a"},{"$anchor":"a","minimum":1},{"$ref":"#a"}]}`:                "names two schemas",
		`{"anyOf":[{"$ref":"#"}]}`:                            "leads back",
		draft2020 + `"items":[true]}`:                         "use prefixItems",
		`{"exclusiveMinimum":true}`:                           "must be of type number",
		`{"type":"int"}`:                                      "does not exist",
		`{"pattern":"(?<=a)b"}`:                               "lookbehind",
		`{"pattern":"(a)\\1"}`:                                "backreference",
		`{"pattern":"(?i)a"}`:                                 "flags",
		`{"pattern":"a{,5}"}`:                                 "write {0,5}",
		`{"pattern":"a{1, 5}"}`:                               "write {0,5}",
		`{"pattern":"^[_[:alpha:]]+$"}`:                       "POSIX class",
		`{"pattern":"a{1001}"}`:                               "repeat count",
		`{"pattern":"\\p{Extended_Pictographic}"}`:            "Extended_Pictographic",
		`{"pattern":"` + strings.Repeat("a{999}", 200) + `"}`: "states",
		draft7 + `"prefixItems":[true]}`:                      "no effect in draft 7",
		draft7 + `"$ref":"#/a","a":{},"minimum":1}`:           "beside $ref",
		strings.Repeat(" ", MaxSchemaBytes) + "{}":            "the limit is",
	} {
		_, err := Compile([]byte(schema))
		assert.ErrorContains(t, err, want, "%.80s", schema)
	}
}

func TestSchemaAcceptsTheFormsOfCommonGenerators(t *testing.T) {
	for _, schema := range []string{`{"dependencies":{}}`, `{"items":[true]}`, `{"prefixItems":[]}`, `{"allOf":[{"$id":"a"},{"$id":"a"},{"$ref":"a"}]}`,
		`{"allOf":[{"$id":"a"},{"$id":"a","minimum":1}]}`} {
		assert.NotNil(t, mustCompile(t, schema), schema)
	}
}

func TestSchemaWarnsOnceForEachIgnoredKeyword(t *testing.T) {
	suggest := func(string, []string) string { return "?" }
	require.Empty(t, mustCompile(t, orderSchema).Warnings(suggest))
	s := mustCompile(t, `{"requried":[],"x-own":1,"default":{"data":1},"properties":{"format":{"format":"email"},"b":{"format":"uri"}}}`)
	require.Equal(t, []string{`$.requried: the unknown keyword "requried" has no effect?`,
		"$.properties.format.format and 1 more: format is not enforced; only a pattern restricts the form of a string"}, s.Warnings(suggest))
}

func TestSchemaRedactsTheKeysOfMaps(t *testing.T) {
	s := mustCompile(t, `{"properties":{"users":{"additionalProperties":{"items":{"properties":{"age":false}}}}}}`)
	require.Equal(t, "$.users.*[0].age", s.Validate([]byte(`{"users":{"a@example.com":[{"age":1}]}}`)).Redacted)
	require.Equal(t, "$.users.*", s.Validate([]byte(`{"users":{"a":1,"a":1}}`)).Redacted)
}

const (
	orderSchema = `{"type":"object","additionalProperties":false,"required":["id","email","items"],"properties":{
		"id":{"type":"string","pattern":"^ord-[0-9]+$"},"email":{"type":"string","maxLength":100},"paid":{"type":"boolean"},
		"state":{"enum":["new","sent"]},"note":{"type":["string","null"]},"items":{"type":"array","minItems":1,"items":{
		"type":"object","required":["sku"],"properties":{"sku":{"type":"string"},"count":{"type":"integer","minimum":1},
		"price":{"type":"number","minimum":0}}}}}}`
	order = `{"id":"ord-123456","email":"someone@example.com","paid":true,"state":"new","note":"leave it at the door",` +
		`"items":[{"sku":"A-10001","count":2,"price":19.99},{"sku":"B-20002","count":1,"price":125.25}]}`
)

func TestSchemaValidValueAllocatesNothing(t *testing.T) {
	s, value, v := mustCompile(t, orderSchema), []byte(order), new(validator)
	require.Nil(t, v.validate(s, value))
	require.Zero(t, testing.AllocsPerRun(10, func() { v.validate(s, value) }))
}

func FuzzSchema(f *testing.F) {
	for _, c := range verdicts {
		if len(c.schema)+len(c.value) < 200 {
			f.Add([]byte(c.schema), []byte(c.value))
		}
	}
	f.Add([]byte(orderSchema), []byte(order))
	f.Fuzz(func(t *testing.T, schema, value []byte) {
		s, err := Compile(schema)
		if err != nil {
			return
		}
		if v := s.Validate(value); v == nil {
			require.True(t, json.Valid(value))
		} else {
			require.Less(t, len(v.Error()), 2048)
			require.False(t, strings.Contains(v.Detail, "not JSON: expected") && v.Rule == ruleJSON && json.Valid(value))
		}
	})
}

// BenchmarkSchema measures validation, which should be no slower than json.Unmarshal.
func BenchmarkSchema(b *testing.B) {
	s, value := mustCompile(b, orderSchema), []byte(order)
	require.Len(b, value, 200)
	b.Run("Validate", func(b *testing.B) {
		for b.Loop() {
			if v := s.Validate(value); v != nil {
				b.Fatal(v)
			}
		}
	})
	b.Run("Unmarshal", func(b *testing.B) {
		for b.Loop() {
			var decoded any
			if err := json.Unmarshal(value, &decoded); err != nil {
				b.Fatal(err)
			}
		}
	})
}
