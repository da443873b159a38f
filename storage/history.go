package storage

import "sort"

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
func (h History) Start() uint64 { return h.log.startOf(h.log.list(true)) }

// Seek is Log.Seek. Errors: *RangeError; those of the disk.
func (h History) Seek(offset uint64) (Cursor, error) { return h.log.seek(offset, true) }

// SeekTime is Log.SeekTime.
func (h History) SeekTime(ns int64) (uint64, error) { return h.log.atTime(ns, true) }

// historyCache is the merged segment list of a History, and the two lists that it was built from.
type historyCache struct {
	kept, archived *[]*segment
	list           []*segment
}

// list returns the segments of the log, or of its History, in ascending order.
func (l *Log) list(history bool) []*segment {
	kept := l.segments.Load()
	archived := l.archived.Load() // loaded second; see inArchive
	if !history || len(*archived) == 0 {
		return *kept
	}
	if u := l.historyCache.Load(); u != nil && u.kept == kept && u.archived == archived {
		return u.list
	}
	u := &historyCache{kept: kept, archived: archived, list: make([]*segment, 0, len(*kept)+len(*archived))}
	rest := *archived
	for _, s := range *kept {
		end := s.firstIndex // for an empty or active segment
		if e := s.sealed.Load(); e != nil {
			end = max(end, e.Index)
		}
		for len(rest) > 0 && rest[0].sealed.Load().Index < s.firstIndex {
			u.list, rest = append(u.list, rest[0]), rest[1:]
		}
		if len(rest) > 0 && rest[0].firstIndex <= end {
			continue
		}
		u.list = append(u.list, s)
	}
	u.list = append(u.list, rest...)
	l.historyCache.Store(u)
	return u.list
}

// startOf is the first offset of a list.
func (l *Log) startOf(list []*segment) uint64 {
	start := l.Start()
	if len(list) > 0 {
		start = min(start, list[0].base)
	}
	return start
}

// nextInHistory returns the segment after s in the list of a History, or nil if s is the last.
func nextInHistory(list []*segment, s *segment) *segment {
	e := s.sealed.Load()
	if e == nil {
		return nil
	}
	i := sort.Search(len(list), func(i int) bool { return list[i].firstIndex > e.Index })
	for i < len(list) && (list[i] == s || list[i].firstIndex == s.firstIndex && list[i].id <= s.id) { // s is empty
		i++
	}
	if i == len(list) {
		return nil
	}
	return list[i]
}
