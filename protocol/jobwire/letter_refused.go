package jobwire

// LetterRefusedError marks an error of a redrive that concerns single letters, which stay, and not the redrive as a whole.
type LetterRefusedError struct{ Err error }

func (r LetterRefusedError) Error() string { return r.Err.Error() }

// Unwrap returns the reason.
func (r LetterRefusedError) Unwrap() error { return r.Err }
