package repair

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// apply carries out the planned repair of a log, in an order that is safe to interrupt. It writes the new segments
// under temporary names and reads them back, writes the manifest, gives the segments their names, and moves the
// replaced files to quarantine.
//
// Writing the manifest commits the repair. Before that, a broker finds the log as it was. After it, the log is
// read-only until the new segments have their names, which a second run gives them.
func (l *partition) apply(ctx context.Context) error {
	if err := vfs.MakeDir(l.plan.disk, l.at.Path); err != nil {
		return err
	}
	if err := l.cleanUpEarlierRepair(); err != nil {
		return err
	}
	l.manifest.NextSegment = max(l.manifest.NextSegment, l.nextID)
	// Prepare and verify the segments that the repair rewrites, or seals in their own files.
	changed := slices.DeleteFunc(slices.Concat(l.segments, l.archived), func(s *segment) bool { return !s.rewrite && !s.sealed })
	indexes := make([]*index.Builder, len(changed))
	for i, s := range changed {
		prepare, suffix := s.flush, walSuffix
		if s.rewrite {
			prepare, suffix, s.ID = s.create, walSuffix+newSuffix, l.manifest.NextSegment
			l.manifest.NextSegment++
		}
		err := errors.Join(ctx.Err(), prepare(l.log))
		if err == nil {
			indexes[i], err = s.check(ctx, l.log, suffix)
		}
		if err != nil {
			return err
		}
	}
	if err := l.syncDirs(); err != nil {
		return err
	}
	// Commit the repair by writing the manifest.
	if err := setAside(l.log, l.quarantineBefore...); err != nil {
		return err
	}
	if err := l.commit(); err != nil {
		return err
	}
	// Give the new segments their names, and write their indexes.
	for i, s := range changed {
		if s.rewrite {
			if err := l.log.Rename(s.name(walSuffix+newSuffix), s.name(walSuffix)); err != nil {
				return err
			}
		}
		if err := indexes[i].Write(true); err != nil {
			return err
		}
	}
	if err := l.syncDirs(); err != nil {
		return err
	}
	return setAside(l.log, l.quarantineAfter...) // a broker does the same with files that no manifest names
}

// cleanUpEarlierRepair deals with the temporary segments of an interrupted repair. It gives them their names if that
// repair had written its manifest, and otherwise removes them.
func (l *partition) cleanUpEarlierRepair() error {
	for _, name := range l.unfinished {
		if err := l.log.Rename(name+newSuffix, name); err != nil {
			return err
		}
	}
	for _, s := range slices.Concat(l.segments, l.archived) {
		if s.source != nil {
			// The scans must refer to the files by their new names.
			s.source.name = strings.TrimSuffix(s.source.name, newSuffix)
		}
	}
	for name := range l.files {
		if !strings.HasSuffix(name, walSuffix+newSuffix) {
			continue
		}
		if err := ignoreMissing(l.log.Remove(name)); err != nil {
			return err
		}
	}
	return nil
}

func (l *partition) syncDirs() error {
	return errors.Join(l.log.SyncDir("."), ignoreMissing(l.log.SyncDir(archiveDir)))
}

// commit writes the repaired manifest, which is the moment at which the repair takes effect, and clears the damage
// recorded in it. The archive's list is written afterwards if it changed, because the manifest reserves the IDs of its
// new segments.
func (l *partition) commit() error {
	var version int
	l.manifest.Damage, l.archive.Damage, l.manifest.CutTo = nil, nil, nil
	if n := len(l.segments); n > 0 { // a broker completes the truncation of a segment that stays active
		l.manifest.CutTo = l.segments[n-1].cutTo
	}
	l.manifest.Segments, version = entries(l.segments)
	if err := writeTwice(l.log, manifest.Name, "manifest", version, &l.manifest); err != nil || !l.archiveChanged {
		return err
	}
	l.archive.Segments, version = entries(l.archived)
	return writeTwice(l.log, manifest.ArchiveName, "archive", version, &l.archive)
}

// entries returns the segments' entries for a manifest or an archive list, and the format version to write it with. The
// newer version is used only if a segment has gaps.
func entries(segments []*segment) (list []manifest.Segment, version int) {
	list, version = []manifest.Segment{}, storage.Version
	for _, s := range segments {
		list = append(list, s.Segment)
		if s.Gaps {
			version = manifest.Version
		}
	}
	return list, version
}
