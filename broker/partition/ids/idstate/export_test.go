package idstate

// Expire forgets the oldest IDs for as long as their time is at or before limit. It must not be called while IDs are
// pending.
func (t *Table) Expire(limit int64) { t.ExpireSome(limit, t.Len()) }
