package index

import "errors"

// How what was stored comes into the file:
//
//	0           dirtyFrom   page of the last entry   dirtyTo
//	│ the file's │── WritePages ──▶│──── Write ──────▶│ zeros

// dirty notes that the entries from ordinal from on, up to to, were changed.
func (x *Index) dirty(from, to int) {
	if from >= to {
		return
	}
	if x.dirtyTo == 0 || Size(from) < x.dirtyFrom {
		x.dirtyFrom = Size(from)
	}
	x.dirtyTo = max(x.dirtyTo, Size(to))
}

// WritePages writes the pages that will not change any more, those in front of the last entry. Called after each
// append, it leaves one or two pages in the memory of the process.
//
// Durability: none. Bounds: no allocation; no system call but once in 170 entries.
// Errors: those of the disk, also for a page that cannot be accessed; the caller replaces the view.
func (x *Index) WritePages() error {
	pages := Size(x.Len()-1) &^ (pageSize - 1)
	return x.write(Size(int(pages-HeaderSize+EntrySize-1) / EntrySize)) // with the entry that lies across their end
}

// Write writes all that the file lacks. Durability and Errors: as WritePages.
func (x *Index) Write() error { return x.write(x.dirtyTo) }

// write writes what is dirty below to, and gives up the copies of pages that the file has then.
func (x *Index) write(to int64) error {
	from, view := x.dirtyFrom, *x.view.Load()
	if to = min(to, x.dirtyTo); to <= from || x.file == nil || x.heap {
		return nil
	}
	if _, err := x.file.WriteAt(view[from:to], from); err != nil {
		return err
	}
	if x.dirtyFrom = to; to == x.dirtyTo {
		x.dirtyFrom, x.dirtyTo, to = 0, 0, int64(len(view))
	}
	var err error
	for _, m := range x.maps {
		err = errors.Join(err, m.Forget(from, to))
	}
	return err
}

// Sync makes what Write wrote durable. The file of an index that was replaced is emptied, for it may lack flags,
// which nobody would see; it is built again when it is needed. Errors: those of the disk.
func (x *Index) Sync() error {
	if x.file == nil {
		return nil
	}
	if x.heap {
		if err := x.file.Truncate(0); err != nil {
			return err
		}
	}
	return x.file.Sync()
}

// Close unmaps and closes. A writable index is written and cut to the entries that it has, so that the
// file is the same as one built from scratch. Durability: none. Errors: those of the disk.
func (x *Index) Close() error {
	var err error
	cut := x.file != nil && x.writable && !x.heap && x.view.Load() != nil
	if cut {
		err = x.write(Size(x.Len()))
	}
	for _, m := range x.maps {
		err = errors.Join(err, m.Close())
	}
	x.maps = nil
	if x.file == nil {
		return err
	}
	if cut && err == nil {
		err = x.file.Truncate(Size(x.Len()))
	}
	return errors.Join(err, x.file.Close())
}
