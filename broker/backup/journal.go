package backup

import (
	"bytes"
	"errors"
	"io/fs"
	"path"

	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// newestInJournal returns the time of the newest frame in the broker's journal, which holds recent frames that their
// segments may not have on disk yet. If the clock was set back, the backup's cut must be at least that late to include
// them. The frames are not verified.
func newestInJournal(tree vfs.FS) (ts uint64, err error) {
	c, err := redo.Read(tree)
	if err != nil {
		return 0, err
	}
	for _, name := range c.Segments() {
		last := c.Last(name)
		_, t, err := newest(bytes.NewReader(last), int64(len(last)))
		if err != nil {
			return 0, err
		}
		ts = max(ts, t)
	}
	return ts, nil
}

// addJournal makes reads of the active segments include the frames in the broker's journal, which holds recent frames
// that their segments may not have on disk yet. It runs after the cut, so every frame acknowledged by then is either in
// the journal as read now, or already in its segment. It also records damage in the journal, and flushes the journal's
// files.
func (s *snapshot) addJournal() error {
	c, err := redo.Read(s.tree)
	if err != nil {
		return err
	}
	for _, d := range c.Damage {
		s.journalDamage = append(s.journalDamage, Damage(d))
	}
	for _, t := range s.topics {
		for _, p := range t.parts {
			if n := len(p.logs); n > 0 && p.logs[n-1].file != nil {
				h := &p.logs[n-1]
				h.file = c.Over(path.Join(p.dir, h.name), h.file)
			}
		}
	}
	// Sync the journal's files, because the backup file must hold nothing that the source could still lose.
	for _, name := range redo.Names {
		f, err := s.tree.Open(name)
		if err == nil {
			err = errors.Join(f.Sync(), f.Close())
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
