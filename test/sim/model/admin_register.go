package model

import (
	"slices"
	"time"
)

// Look is the time of an answer that shows some state.
type Look struct {
	// The answer must reflect every change that took effect before Since. That is the start of the request, or 0 if the
	// node may have been behind.
	Since time.Duration
	At    time.Duration
}

// Register is one value that administrators replace, such as a setting. It begins with the zero value.
type Register[V comparable] struct {
	Changes []Change[V]
	Views   []View[V]
}

// Change is a request to set a value.
type Change[V comparable] struct {
	Call
	Value V
}

// View is an answer that shows the value.
type View[V comparable] struct {
	Look
	Value V
}

// Set records a change.
func (r *Register[V]) Set(c Call, value V) { r.Changes = append(r.Changes, Change[V]{c, value}) }

// Saw records a view.
func (r *Register[V]) Saw(l Look, value V) { r.Views = append(r.Views, View[V]{l, value}) }

// Possible returns the values that the register may have had at some moment of a look.
func (r *Register[V]) Possible(l Look) (values []V) {
	// Whatever had ended when the last effective change began is replaced.
	replacedBefore := time.Duration(-1)
	for _, c := range r.Changes {
		if c.Start > replacedBefore && r.tookEffectBefore(c, l.Since) {
			replacedBefore = c.Start
		}
	}
	if replacedBefore < 0 {
		values = append(values, *new(V))
	}
	for _, c := range r.Changes {
		replaced := c.DoneBefore(replacedBefore)
		if c.PossibleBy(l.At) && !replaced && !slices.Contains(values, c.Value) {
			values = append(values, c.Value)
		}
	}
	return values
}

// Certain reports whether the register had the value throughout a look.
func (r *Register[V]) Certain(l Look, value V) bool { return slices.Equal(r.Possible(l), []V{value}) }

// tookEffectBefore reports whether a change was confirmed before t, or a value was seen that only it can have set.
func (r *Register[V]) tookEffectBefore(c Change[V], t time.Duration) bool {
	if c.Outcome != Unknown || c.Value == *new(V) {
		return c.DoneBefore(t)
	}
	seen := slices.ContainsFunc(r.Views, func(v View[V]) bool { return v.Value == c.Value && v.At < t })
	return seen && !slices.ContainsFunc(r.Changes, func(o Change[V]) bool { return o.Value == c.Value && o != c })
}

// Check requires that every view shows a possible value: none that was refused, and none that was replaced.
func (r *Register[V]) Check(rule Rule, name string) (v Verdict) {
	for _, view := range r.Views {
		possible := r.Possible(view.Look)
		v.Require(slices.Contains(possible, view.Value), rule, "%s is %v at %v, but must be one of %v", name, view.Value, view.At, possible)
	}
	return v
}
