package storage

// History presents a log and its archive as one. For each range it uses the archived version, which is the most
// complete, or else the log's own. Ranges that neither has are skipped.
//
//	archive   │ S1 │ S2 │    │ S4 │
//	log                 │ S3 │ S4′│ S5 │ active
//	history   │ S1 │ S2 │ S3 │ S4 │ S5 │ active
//
// Its cursors continue into the log and follow its end. They keep their position when a segment enters or leaves the
// archive.
//
// Ownership: safe for concurrent use.
type History struct{ log *Log }

// History is the log with its archive.
func (l *Log) History() History { return History{l} }

// Start is the first offset that is kept.
func (h History) Start() uint64 { return h.log.files.Load().start(true) }

// Seek is Log.Seek. Errors: *RangeError; those of the disk.
func (h History) Seek(offset uint64) (Cursor, error) { return h.log.seek(offset, true) }

// SeekTime is Log.SeekTime.
func (h History) SeekTime(ns int64) (uint64, error) { return h.log.seekTime(ns, true) }

// historyOf returns the segments of a History. Merging can give the archive and the log different boundaries, so it
// decides for each run of segments that overlap, and takes the archived ones if they lack nothing of the others.
func historyOf(kept, archived []*segment) []*segment {
	if len(archived) == 0 {
		return kept
	}
	list := make([]*segment, 0, len(kept)+len(archived))
	for len(kept) > 0 {
		for len(archived) > 0 && lastIndexOf(archived[:1]) < kept[0].firstIndex {
			list, archived = append(list, archived[0]), archived[1:]
		}
		n, m := overlappingRuns(kept, archived)
		if covers(archived[:m], kept[0].firstIndex, lastIndexOf(kept[:n])) {
			list = append(list, archived[:m]...)
		} else {
			list = append(list, kept[:n]...)
		}
		kept, archived = kept[n:], archived[m:]
	}
	return append(list, archived...)
}

// overlappingRuns returns how many of the first segments of each list are joined to kept[0] by overlaps.
func overlappingRuns(kept, archived []*segment) (n, m int) {
	for reached := 1; reached > n; {
		n = reached
		if m = startingAfter(archived, lastIndexOf(kept[:n])); m > 0 {
			reached = startingAfter(kept, lastIndexOf(archived[:m]))
		}
	}
	return n, m
}

// covers reports whether sealed segments have every index from first to last.
func covers(list []*segment, first, last uint64) bool {
	for _, s := range list {
		if s.firstIndex > first {
			break
		}
		first = s.sealed.Load().Index + 1
	}
	return first > last
}
