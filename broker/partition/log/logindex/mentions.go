package logindex

// Mentions collects the keys of records that are being appended, until their place in the log is known.
type Mentions struct{ list []mention }

type mention struct {
	index       *Index
	first, last uint64
}

// Add notes that the records being appended are about the keys first to last of the index x, for the next call of
// Store. It skips keys whose blocks the previous note already covers, since the index knows only blocks.
func (ms *Mentions) Add(x *Index, first, last uint64) {
	if n := len(ms.list); n > 0 {
		if m := &ms.list[n-1]; m.index == x && x.Block(m.first) <= x.Block(first) && x.Block(last) <= x.Block(m.last) {
			return
		}
	}
	ms.list = append(ms.list, mention{x, first, last})
}

// Store tells the indexes that their keys are in the frames first to last, and forgets the keys.
func (ms *Mentions) Store(first, last uint64) {
	for _, m := range ms.list {
		m.index.Add(m.first, m.last, Range{First: first, Last: last})
	}
	ms.Reset()
}

// Reset forgets the keys.
func (ms *Mentions) Reset() { ms.list = ms.list[:0] }
