package deadheader

// Refused marks an error of a redrive that concerns single letters, which stay, and not the redrive as a whole.
type Refused struct{ Err error }

func (r Refused) Error() string { return r.Err.Error() }

// Unwrap returns the reason.
func (r Refused) Unwrap() error { return r.Err }
