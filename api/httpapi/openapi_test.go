package httpapi_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type apiDocument struct {
	Servers []struct{ URL string }
	Paths   map[string]map[string]apiOperation
}

type apiOperation struct {
	Parameters  []apiParameter
	RequestBody struct {
		Content map[string]struct{ Schema apiSchema }
	}
}

type apiParameter struct {
	Name   string
	Schema apiSchema
}

type apiSchema struct {
	Default    json.RawMessage
	Properties map[string]apiSchema
}

func (a *api) document() (d apiDocument) {
	require.NoError(a.t, json.Unmarshal([]byte(a.ok("GET /v1/openapi.json").body), &d))
	return d
}

// routes lists the routes of the document as "METHOD /path", sorted.
func (a *api) routes() (lines []string) {
	for path, methods := range a.document().Paths {
		for method := range methods {
			lines = append(lines, strings.ToUpper(method)+" "+path)
		}
	}
	slices.Sort(lines)
	return lines
}

func (op apiOperation) takes(name string) bool {
	return slices.ContainsFunc(op.Parameters, func(p apiParameter) bool { return p.Name == name })
}

var fillPath = strings.NewReplacer("{topic}", "t", "{queue}", "q", "{name}", "n").Replace

func TestEveryOperationAcceptsTheDefaultsOfTheDocument(t *testing.T) {
	required := map[string]struct{ query, body string }{
		"GET /v1/topics/t/trace":   {query: "partition=0&offset=0"},
		"GET /v1/search":           {query: "key=k"},
		"POST /v1/topics/t/queues": {body: `"name":"new"`},
		"PUT /v1/topics/t/cron/n":  {body: `"every":"24h"`},
		"PUT /v1/topics/t/schema":  {body: `"schema":true`},

		"GET /v1/topics/t/queues/q/job/parts": {query: "offset=0"},
		"GET /v1/topics/t/queues/q/job/flow":  {query: "offset=0"},
	}
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive").receipts(batchOf()))
		a.ok("PUT /v1/topics/t/cron/n", `{"every":"24h"}`)
		a.ok("PUT /v1/topics/t/schema", `{"schema":true}`)
		for path, methods := range a.document().Paths {
			for method, op := range methods {
				line := strings.ToUpper(method) + " " + fillPath(path)
				if line == "DELETE /v1/topics/t" { // the other operations need t
					a.topic("unneeded", 1)
					line = "DELETE /v1/topics/unneeded"
				}
				query, body := strings.Fields(required[line].query), strings.Fields(required[line].body)
				for _, p := range op.Parameters {
					if p.Schema.Default != nil {
						query = append(query, p.Name+"="+strings.Trim(string(p.Schema.Default), `"`))
					}
				}
				for name, field := range op.RequestBody.Content["application/json"].Schema.Properties {
					if field.Default != nil {
						body = append(body, `"`+name+`":`+string(field.Default))
					}
				}
				if len(query)+len(body) > 0 {
					a.ok(line+"?"+strings.Join(query, "&"), "{"+strings.Join(body, ",")+"}")
				}
			}
		}
	})
}

func TestADefaultGivesWayToTheValueInTheOtherPlace(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.fill("t", 9)
		a.do("POST"+q+"/receive?create=True", `{"create":false}`).problem(404, "UNKNOWN_SUBSCRIPTION", "")
		a.ok("POST"+q+"/receive?max=1", `{"max":2}`).has("messages.*.offset", "0 1")
		a.ok("POST"+q+"/receive?max=2", `{"max":1}`).has("messages.*.offset", "2 3")
		a.ok("POST"+q+"/receive?max=2", `{"max":2}`).has("messages.*.offset", "4 5")
		a.do("POST"+q+"/receive?max=2", `{"max":3}`).problem(400, "BAD_REQUEST", "both")
	})
}
