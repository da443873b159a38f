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

// historyOf returns the segments of a History.
func historyOf(kept, archived []*segment) []*segment {
	if len(archived) == 0 {
		return kept
	}
	list := make([]*segment, 0, len(kept)+len(archived))
	for _, s := range kept {
		end := s.firstIndex // for an empty or active segment
		if e := s.sealed.Load(); e != nil {
			end = max(end, e.Index)
		}
		for len(archived) > 0 && archived[0].sealed.Load().Index < s.firstIndex {
			list, archived = append(list, archived[0]), archived[1:]
		}
		overlapping := archived[:startingAfter(archived, end)]
		if len(overlapping) == 0 || s.gaps && coverInPart(overlapping, s) {
			list, archived = append(list, s), archived[len(overlapping):]
		}
	}
	return append(list, archived...)
}

// coverInPart reports whether archived segments lie within the sealed segment s, but lack some of it. That happens on a
// follower whose archive removes them later than the leader's, which has merged the range by then.
func coverInPart(archived []*segment, s *segment) bool {
	end := s.sealed.Load().Index
	if archived[0].firstIndex < s.firstIndex || archived[len(archived)-1].sealed.Load().Index > end {
		return false
	}
	var covered uint64
	for _, a := range archived {
		covered += a.sealed.Load().Index + 1 - a.firstIndex
	}
	return covered < end+1-s.firstIndex
}
