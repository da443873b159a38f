package model

import "slices"

// Schema is a version of a topic's schema. It admits the values whose level is at least its minimum. The zero Schema is
// none.
type Schema struct {
	Number   int // unique
	Minimum  int
	Enforced bool
}

func (s Schema) admits(level int) bool { return !s.Enforced || level >= s.Minimum }

// Validation is the history of a topic with a changing schema.
type Validation struct {
	Schema Register[Schema]
	Values []*ValidatedValue
}

// ValidatedValue is a publish.
type ValidatedValue struct {
	Call
	Look     Look
	Level    int
	Violates bool // the broker said so
	Stored   int  // how often the topic has it
}

// Check applies the rules of schemas.
func (h *Validation) Check() Verdict {
	v := h.Schema.Check("schemas/version", "the schema")
	for number, value := range h.Values {
		look := value.Look
		if value.Outcome == Unknown {
			look.At = Never
		}
		schemas := h.Schema.Possible(look)
		mayAdmit := slices.ContainsFunc(schemas, func(s Schema) bool { return s.admits(value.Level) })
		mayRefuse := slices.ContainsFunc(schemas, func(s Schema) bool { return !s.admits(value.Level) })
		v.Require(value.Stored == 0 || mayAdmit, "schemas/invalid", "value %d of level %d is stored despite %v", number, value.Level, schemas)
		v.Require(!value.Violates || mayRefuse, "schemas/valid", "value %d of level %d is refused by %v", number, value.Level, schemas)
		v.Require(value.AllowsCount(value.Stored), "schemas/stored", "value %d is %v, and stored %d times", number, value.Outcome, value.Stored)
	}
	return v
}
