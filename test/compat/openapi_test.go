package compat

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const sampleDocument = `{"paths":{"/t":{"post":{"operationId":"create","security":[],
	"parameters":[{"name":"limit","in":"query","schema":{"type":"integer","default":100}}],
	"requestBody":{"content":{"json":{"schema":{"type":"object","additionalProperties":false,"properties":{"lane":{"type":"string","enum":["high","low"]}}}}}},
	"responses":{"201":{"headers":{"Cursor":{"schema":{"type":"string"}}},"content":{"json":{"schema":{"$ref":"#/components/schemas/Topic"}}}}}}}},
	"components":{"schemas":{"Topic":{"type":"object","required":["id"],"properties":{"id":{"type":"number"},"tags":{"type":"array","items":{"type":"boolean"}}}}}}}`

func TestOpenAPIGateTellsBreakingChangesFromCompatibleOnes(t *testing.T) {
	release, err := OpenAPI([]byte(sampleDocument))
	require.NoError(t, err)
	for _, c := range []struct{ from, to, missing string }{
		{`"parameters":[`, `"parameters":[{"name":"after","in":"query"},`, ""},
		{`"low"`, `"low","normal"`, ""},
		{`["id"],"properties":{`, `["id","name"],"properties":{"name":{"type":"string"},`, ""},
		{`"type":"string","enum"`, `"type":["string","object"],"enum"`, ""},

		{`"type":"string","enum"`, `"type":"object","enum"`, "POST /t: body json .lane is string"},
		{`"type":"string","enum"`, `"type":"string","contentEncoding":"base64","enum"`, "POST /t: body json .lane is string"},
		{`"requestBody":{`, `"requestBody":{"required":true,`, "POST /t: requires [], and a body: false"},
		{`"number"`, `["number","string"]`, "response Topic .id is number"},
		{`"/t"`, `"/topics"`, "POST /t: operation create"},
		{`"security":[],`, ``, "POST /t: needs no login"},
		{`"limit"`, `"max"`, "POST /t: query limit is integer"},
		{`100`, `10`, "POST /t: query limit defaults to 100"},
		{`"parameters":[`, `"parameters":[{"name":"after","in":"query","required":true},`, "POST /t: requires [], and a body: false"},
		{`false,`, `false,"required":["lane"],`, "POST /t: body json requires []"},
		{`,"low"`, ``, "POST /t: body json .lane can be low"},
		{`"201"`, `"200"`, "POST /t: answers 201"},
		{`"Cursor"`, `"Next"`, "POST /t: 201 header Cursor is string"},
		{`["id"]`, `[]`, "response Topic .id is always present"},
		{`"boolean"`, `"string"`, "response Topic .tags[] is boolean"},
	} {
		require.Contains(t, sampleDocument, c.from)
		today, err := OpenAPI([]byte(strings.Replace(sampleDocument, c.from, c.to, 1)))
		require.NoError(t, err)
		if missing := Missing(release, today); c.missing == "" {
			require.Empty(t, missing, c.to)
		} else {
			require.Contains(t, missing, c.missing)
		}
	}
}

func TestOpenAPIGateLetsARequiredFieldOfARequestBecomeOptional(t *testing.T) {
	strict := strings.NewReplacer(`false,`, `false,"required":["lane"],`, `"requestBody":{`, `"requestBody":{"required":true,`)
	release, err := OpenAPI([]byte(strict.Replace(sampleDocument)))
	require.NoError(t, err)
	today, err := OpenAPI([]byte(sampleDocument))
	require.NoError(t, err)
	require.Empty(t, Missing(release, today))
}

func TestSessionUsesEveryRouteOfTheHTTPAPI(t *testing.T) {
	listing := promised(t, "session.txt").String()
	operations := regexp.MustCompile(`(?m)^OpenAPI (\w+) /v1(\S+): operation `).FindAllStringSubmatch(listing, -1)
	require.NotEmpty(t, operations)
	operations = slices.DeleteFunc(operations, func(m []string) bool { return m[2] == "/openapi.json" })
	for _, m := range operations {
		path := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(m[2], `[^/ ]+`)
		require.True(t, regexp.MustCompile(`(?m)^API `+m[1]+` `+path+`([? ].*)?: 2\d\d `).MatchString(listing), "no successful %s %s", m[1], m[2])
	}
}
