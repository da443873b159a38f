package model

// Declared is the state of a topic, queue or schedule that deployments declare. The zero Declared is none.
type Declared struct {
	Revision uint64
	Content  string
}

// Deployments is the history of one topic, queue or schedule. Each revision always declares the same content.
type Deployments struct {
	Declarations []Change[Declared]
	Views        []View[Declared]
}

// Check requires that no view is older than a confirmed declaration, and that each shows one declaration whole.
func (h *Deployments) Check(name string) (v Verdict) {
	for _, view := range h.Views {
		var confirmed uint64
		whole := view.Value == Declared{}
		for _, d := range h.Declarations {
			if d.DoneBefore(view.Since) {
				confirmed = max(confirmed, d.Value.Revision)
			}
			whole = whole || d.Value == view.Value && d.PossibleBy(view.At)
		}
		v.Require(view.Value.Revision >= confirmed, "revision/undone", "%s is %v at %v, after revision %d was confirmed", name, view.Value, view.At, confirmed)
		v.Require(whole, "revision/whole", "%s is %v at %v, which nobody has declared", name, view.Value, view.At)
	}
	return v
}
