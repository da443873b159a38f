package jsonschema

import (
	"fmt"
	"slices"
	"strings"
)

const maxWarnings = 20

// silentKeywords are enforced, or nobody expects them to check anything.
// Pydantic writes discriminator beside a oneOf, which enforces it.
var silentKeywords = strings.Fields(`$schema $id $anchor $dynamicAnchor $ref $defs definitions $vocabulary $comment
	type const enum minimum maximum exclusiveMinimum exclusiveMaximum multipleOf minLength maxLength pattern
	items prefixItems additionalItems unevaluatedItems minItems maxItems uniqueItems contains minContains maxContains
	properties patternProperties additionalProperties unevaluatedProperties propertyNames minProperties maxProperties
	required dependentRequired dependentSchemas dependencies allOf anyOf oneOf not if then else
	title description default examples deprecated readOnly writeOnly contentEncoding contentMediaType discriminator`)

// An ignored keyword has no effect, although its author may expect one.
type ignored struct {
	keyword, path string // of its first use
	uses          int
}

// noteIgnored records the keywords of this schema object that check nothing, such as format or a misspelled one, for
// Warnings. Names that begin with x- are deliberate extensions.
func (b *builder) noteIgnored() {
	for _, child := range b.children(b.node.at) {
		keyword := string(b.text(child - 1))
		if slices.Contains(silentKeywords, keyword) || strings.HasPrefix(keyword, "x-") {
			continue
		}
		list := b.out.ignored
		if i := slices.IndexFunc(list, func(k ignored) bool { return k.keyword == keyword }); i >= 0 {
			list[i].uses++
		} else if len(list) < maxWarnings {
			b.out.ignored = append(list, ignored{keyword, b.path(child), 1})
		}
	}
}

// Warnings describes the first 20 keywords that check nothing. suggest returns
// the text that follows an unknown one.
func (s *Schema) Warnings(suggest func(unknown string, known []string) string) (warnings []string) {
	// A top level without checks is usually a mistake, such as a sample message, or a schema inside another object.
	if len(s.root.checks) == 0 {
		warnings = append(warnings, "the schema accepts any JSON value: its top level has no keyword such as type, properties or $ref")
	}
	for _, k := range s.ignored {
		var text string
		switch k.keyword {
		case "format":
			text = "format is not enforced; only a pattern restricts the form of a string"
		case "contentSchema":
			text = "contentSchema is not enforced"
		case "nullable":
			text = `nullable has no effect; add "null" to type`
		default:
			text = "the unknown keyword " + quote(k.keyword) + " has no effect" + suggest(shorten(k.keyword), silentKeywords)
		}
		where := k.path
		if k.uses > 1 {
			where += fmt.Sprintf(" and %d more", k.uses-1)
		}
		warnings = append(warnings, where+": "+text)
	}
	return warnings
}
