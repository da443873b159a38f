package httpapi

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// Reference describes every route in Markdown, from the same operations as the OpenAPI document.
func Reference() string {
	g := newGenerator()
	var index, sections strings.Builder
	index.WriteString("| route | what it does |\n|---|---|\n")
	for _, rt := range routes() {
		op := g.operation(rt)
		fmt.Fprintf(&index, "| [`%s %s`](#%s) | %s |\n", rt.method, rt.path, strings.ToLower(rt.id), cell(op.Summary))
		fmt.Fprintf(&sections, "\n## %s\n\n`%s %s`\n\n%s\n", rt.id, rt.method, rt.path,
			strings.TrimSpace(strings.TrimSuffix(op.Summary, ".")+". "+op.Description))
		if rows := g.inputRows(op); rows != "" {
			sections.WriteString("\n| input | in | type | notes |\n|---|---|---|---|\n" + rows)
		}
		if r := op.Responses[fmt.Sprint(rt.status)]; r != nil {
			if fields := g.fieldNames(r.Content[typeJSON[0]].Schema); fields != "" {
				fmt.Fprintf(&sections, "\nReturns %d with %s.\n", rt.status, fields)
			}
		}
	}
	return index.String() + sections.String()
}

// inputRows has a table row for each query parameter, header and field of the JSON body.
func (g *generator) inputRows(op *operation) (rows string) {
	for _, p := range op.Parameters {
		if p.In != "path" {
			rows += g.inputRow(p)
		}
	}
	if op.RequestBody == nil {
		return rows
	}
	body := g.resolve(op.RequestBody.Content[typeJSON[0]].Schema)
	for _, name := range slices.Sorted(maps.Keys(body.Properties)) {
		s := body.Properties[name]
		rows += g.inputRow(parameter{Name: name, In: "body", Description: s.Description, Required: slices.Contains(body.Required, name), Schema: s})
	}
	return rows
}

// inputRow returns the table row of one input. Its notes spell out the constraints of the input's schema.
func (g *generator) inputRow(p parameter) string {
	s, notes := g.resolve(p.Schema), p.Description
	if p.Required {
		notes = "Required. " + notes
	}
	if len(s.Enum) > 0 {
		notes += " One of " + codeList(s.Enum) + "."
	}
	if len(s.Examples) > 0 {
		notes += " Such as " + codeList(s.Examples) + "."
	}
	if most := max(s.Maximum, s.MaxItems); most > 0 {
		notes += fmt.Sprintf(" At most %d.", most)
	}
	if s.Default != nil {
		notes += fmt.Sprintf(" Default: `%s`.", s.Default)
	}
	if fields := g.fieldNames(s.Items); fields != "" {
		notes += " Fields of an item: " + fields + "."
	}
	kind := "JSON"
	switch t := s.Type.(type) {
	case string:
		kind = t
	case []string:
		kind = strings.Join(t, ", ")
	}
	return fmt.Sprintf("| `%s` | %s | %s | %s |\n", p.Name, p.In, kind, cell(notes))
}

// resolve follows a reference. A missing schema is an empty one.
func (g *generator) resolve(s *schema) *schema {
	switch {
	case s == nil:
		return &schema{}
	case s.Ref != "":
		return g.schemas[path.Base(s.Ref)]
	}
	return s
}

func (g *generator) fieldNames(s *schema) string {
	return codeList(slices.Sorted(maps.Keys(g.resolve(s).Properties)))
}

func codeList(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return "`" + strings.Join(words, "`, `") + "`"
}

func cell(text string) string {
	return strings.NewReplacer("|", `\|`, "<", "&lt;").Replace(strings.Join(strings.Fields(text), " "))
}
