package cronstate

// A schedule fires only if its value matches the schema that its topic has now. Validating can take long, so the
// table's user does it without a lock: it takes the values from UnvalidatedDue or Review, and
// passes the results to Validated.

// SchemaID identifies a version of a topic's schema. 0 means that the topic has none.
type SchemaID uint64

// verdict is the result of validating a schedule's value. It is not stored.
type verdict struct {
	schema    SchemaID
	violation error
}

// Value is the value of a schedule, for its validation.
type Value struct {
	Text      string
	Violation error // for the validator to set

	name    string
	version uint64 // see Table.Version
	schema  SchemaID
}

// SetSchema says which schema the topic has now. Verdicts under any other no longer count.
func (t *Table) SetSchema(id SchemaID) { t.schema = id }

func (t *Table) awaitsValidation(e *entry) bool {
	return t.schema != 0 && e.Spec.HasValue && e.verdict.schema != t.schema
}

// violation returns why the present schema refuses the value of a schedule. It returns nil if the value is valid, or
// has not been validated against that schema yet.
func (t *Table) violation(e *entry) error {
	if e.verdict.schema != t.schema {
		return nil
	}
	return e.verdict.violation
}

// UnvalidatedDue returns the values that Due is waiting for. name is as for Due.
func (t *Table) UnvalidatedDue(now int64, name string) (values []Value) {
	if t.schema == 0 {
		return nil
	}
	for _, e := range t.dueEntries(now, name) {
		values = t.appendUnvalidated(values, e)
	}
	return values
}

func (t *Table) appendUnvalidated(values []Value, e *entry) []Value {
	if !t.awaitsValidation(e) {
		return values
	}
	return append(values, Value{Text: e.Spec.Value, name: e.Spec.Name, version: e.index, schema: t.schema})
}

// Validated records the results for values, except where the schedule has changed since.
func (t *Table) Validated(values []Value) {
	for _, v := range values {
		if e := t.byName.get(v.name); e != nil && e.index == v.version {
			e.verdict = verdict{v.schema, v.Violation}
			t.recount(e)
		}
	}
}
