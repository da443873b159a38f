package protocol

// Fields decodes message fields for packages that define their own messages. After a read past the end, all reads
// return zero, and Done reports the error.
type Fields struct{ c cursor }

// FieldsOf starts decoding a message.
func FieldsOf(src []byte) Fields { return Fields{cursor{b: src}} }

// U8 reads one byte.
func (f *Fields) U8() uint8 { return f.c.u8() }

// U16 reads two bytes.
func (f *Fields) U16() uint16 { return f.c.u16() }

// U32 reads four bytes.
func (f *Fields) U32() uint32 { return f.c.u32() }

// U64 reads eight bytes.
func (f *Fields) U64() uint64 { return f.c.u64() }

// Str reads a u16 length and the bytes.
func (f *Fields) Str() string { return f.c.str() }

// Take reads n bytes, which alias the message.
func (f *Fields) Take(n int) []byte { return f.c.take(n) }

// More reports whether bytes are left and no read has failed.
func (f *Fields) More() bool { return !f.c.bad && f.c.pos < len(f.c.b) }

// Count reads a u32 item count. It is an error if the count exceeds limit, or if the remaining bytes cannot hold
// that many items of minSize bytes.
func (f *Fields) Count(limit, minSize int) int { return f.c.count(limit, minSize) }

// Refuse makes Done fail with a reason, unless the message is also malformed.
func (f *Fields) Refuse(reason string) { f.c.refusal = reason }

// Done finishes decoding. Errors: BadRequest if the message was too short, too long or refused.
func (f *Fields) Done(what string) error { return f.c.done(what) }

// AppendStr appends a u16 length and the bytes. The caller must limit their length.
func AppendStr(dst []byte, s string) []byte { return appendString(dst, s) }

// Resize returns a list of n items for a decoder to overwrite. It reuses list if that is large enough, and otherwise
// allocates exactly n items, because the peer chooses the count. A nil list stays nil if n is 0.
func Resize[S ~[]T, T any](list S, n int) S {
	if n > cap(list) {
		return make(S, n)
	}
	return list[:n]
}

// Room ensures that an empty list has capacity for n items, and returns n. Growing by append could use twice the
// memory, for a count that the peer controls.
func Room[T any](list *[]T, n int) int {
	if cap(*list) < n {
		*list = make([]T, 0, n)
	}
	return n
}
