package storage

import (
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
)

// restoreTerm raises the term to that of the last intact frame in the first size bytes of s, which is acquired. The
// manifest may be older than that frame, and recovery truncates a frame whose term is lower than its predecessor's. It
// reads from the last index entry on, or the whole segment if that block is damaged.
func (l *Log) restoreTerm(s *segment, size int64) error {
	w := scan.NewWindow(s.file, size)
	defer w.Release()
	for pos := s.lastEntry; pos < size; {
		f, _, err := w.FrameAt(pos)
		if err != nil {
			return err
		}
		if f == nil {
			sc := s.scanner(s.file, size)
			sc.Entries = func(e index.Entry) error {
				f, _, err := w.FrameAt(e.Pos)
				if f != nil {
					l.SetTerm(f.Term())
				}
				return err
			}
			return sc.Run()
		}
		l.SetTerm(f.Term())
		pos += int64(len(f))
	}
	return nil
}
