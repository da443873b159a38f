package index

// Cut drops the entries from ordinal n on. Errors: ErrFault.
func (x *Index) Cut(n int) error {
	old := int(x.count.Load())
	x.count.Store(uint32(n))
	b := *x.view.Load()
	x.dirty(n, old)
	return Guard(func() { clear(b[Size(n):Size(old)]) })
}
