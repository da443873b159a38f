package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Copied segments enter the archive in batches, because ARCHIVE is rewritten each time.
const (
	archiveBatch      = 256
	archiveBatchBytes = 256 << 20
)

// remoteSegment is an archived segment of another replica.
type remoteSegment struct {
	segmentEntry
	damage []manifest.Damage
}

// part is the temporary name of the segment's copy. It is not in incomingDir, which Mirror and Stage clear.
func (o *remoteSegment) part() string {
	return path.Join(archiveDir, path.Base(partName(&o.segmentEntry)))
}

// archiveCopy is a segment whose file is ready to enter the archive.
type archiveCopy struct {
	remoteSegment
	file string
}

// hasRangeOf reports whether o and s are versions of the same segment.
func (o *remoteSegment) hasRangeOf(s *segment) bool {
	end := s.sealed.Load()
	return end != nil && s.firstIndex == o.FirstIndex && end.Index == o.EndIndex
}

// betterThan reports whether the other replica's version of a segment should replace the local version s. A damaged
// version never replaces one. An intact version replaces a damaged one, unless only the damaged one has all messages.
// Between intact versions, the one from which compaction has removed less wins.
func (o *remoteSegment) betterThan(s *segment) bool {
	hasAllMessages := !o.WhatWasRemoved().Messages
	switch {
	case len(o.damage) > 0:
		return false
	case len(s.damaged()) > 0:
		return !s.hasAllMessages() || hasAllMessages
	case s.hasAllMessages() || hasAllMessages:
		return !s.hasAllMessages()
	// A count of 0 means unknown, and the sizes decide instead.
	case s.removals > 0 && o.Removals > 0 && s.removals != o.Removals:
		return o.Removals < s.removals
	}
	return o.Size > s.sealed.Load().size
}

// ArchiveLack returns the size of the segments that CopyArchive has yet to copy from another replica.
func (r *Replica) ArchiveLack(ask func(request []byte) (reply []byte, err error)) (bytes int64, err error) {
	list, err := r.lacking(ask)
	for i := range list {
		bytes += list[i].Size
	}
	return bytes, err
}

// CopyArchive copies the segments of another replica's archive that this one lacks, or has in a compacted or damaged
// version, newest first. ask is as for Mirror. It leaves out what a trim or the archive's limits remove. Every frame
// is verified; a segment that is damaged at the source is copied as it is, if there is no other version here.
//
// It returns the size of the segments that it skipped because the log is not committed beyond them yet.
//
// Ownership: one call at a time, which may overlap with any other method but must end before the log is closed.
// Durability: a segment enters the archive whole and durably, and a later call continues an interrupted copy.
func (r *Replica) CopyArchive(ask func(request []byte) (reply []byte, err error)) (left int64, err error) {
	for again := true; again && err == nil; {
		var list []remoteSegment
		if list, err = r.lacking(ask); err != nil {
			break
		}
		// From the index open on, this log's segments may still end differently than the other replica's.
		open := r.firstUnfixed()
		for left = 0; len(list) > 0 && list[0].EndIndex >= open; list = list[1:] {
			left += list[0].Size
		}
		// again means that the source has found a segment damaged, so its list has to be fetched anew.
		for again = false; len(list) > 0 && err == nil && !again; {
			n, size := 0, int64(0)
			for ; n < min(len(list), archiveBatch) && size < archiveBatchBytes; n++ {
				size += list[n].Size
			}
			again, err = r.copyBatch(ask, list[:n])
			list = list[n:]
		}
	}
	return left, err
}

// firstUnfixed returns the lowest index at which a segment of this log may still end differently than on other
// replicas, because it is not committed that far.
func (r *Replica) firstUnfixed() uint64 { return max(r.Committed(), r.First()) }

// fetchArchive gets the list of another replica's archive, page by page, and the offset of the last trim that the
// replica knows. The bound on the list keeps a faulty source from making it endless.
func (r *Replica) fetchArchive(ask func([]byte) ([]byte, error)) (list []remoteSegment, trimmed uint64, err error) {
	for from := uint64(0); len(list) <= 2*maxArchived; {
		reply, err := ask(fileRequest(requestArchive, from, 0))
		if err != nil {
			return nil, 0, err
		}
		var page manifest.Archive
		if len(reply) < 8 || page.Decode(reply[8:]) != nil {
			break
		}
		damage := map[uint64][]manifest.Damage{}
		for _, d := range page.Damage {
			damage[d.Segment] = append(damage[d.Segment], d)
		}
		for _, e := range page.Segments {
			list, from = append(list, remoteSegment{e, damage[e.ID]}), e.EndIndex+1
		}
		if len(page.Segments) < archivePage {
			return list, binary.BigEndian.Uint64(reply), nil
		}
	}
	return nil, 0, fmt.Errorf("storage: %s: the other replica's list of archived segments is malformed", r.log.dir)
}

// lacking fetches the list of another replica's archive, and returns the segments that this archive should copy, newest
// first. It stops where the archive would exceed its limit of bytes or segments, since older ones would be removed
// again at once. It also takes over the other replica's last trim, so that trimmed segments are not brought back.
func (r *Replica) lacking(ask func([]byte) ([]byte, error)) ([]remoteSegment, error) {
	l := r.log
	list, trimmed, err := r.fetchArchive(ask)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r.noteTrim(trimmed)
	slices.Reverse(list)
	limit, own := l.opts.Load().ArchiveBytes, l.inArchive()
	var wanted []remoteSegment
	// total and count are the size of the archive from the candidate on, as RetainArchive would find it.
	total, count := int64(0), 0
	for i := range list {
		o := &list[i]
		replaced, ok := r.wants(o)
		if !ok {
			continue
		}
		// Add this archive's own segments that are newer than the candidate, except the one that it replaces.
		for ; len(own) > 0 && own[len(own)-1].firstIndex >= o.FirstIndex; own = own[:len(own)-1] {
			if s := own[len(own)-1]; s != replaced {
				total, count = total+s.published(), count+1
			}
		}
		if total, count = total+publishedIn(&o.segmentEntry), count+1; limit > 0 && total > limit || count > maxArchived {
			break
		}
		wanted = append(wanted, *o)
	}
	return wanted, nil
}

// expired reports whether a trim or the archive's age limit removes a segment.
func (r *Replica) expired(e *segmentEntry) bool {
	l, trimmed := r.log, r.trimmed.Load()
	return trimmed > 0 && e.EndOffset <= trimmed || l.olderThan(&sealedEnd{lastTS: e.LastTS}, l.now(), l.opts.Load().ArchiveAge)
}

// wants reports whether the other replica's archived segment o has anything that this replica's history lacks or is
// going to lose, so that it should be copied, whole or in slices. replaced is the archived segment of the same range,
// if there is one. mu is held.
func (r *Replica) wants(o *remoteSegment) (replaced *segment, ok bool) {
	l := r.log
	if r.expired(&o.segmentEntry) || onlyFillsArchive(o.segmentEntry) {
		return nil, false
	}
	archived := l.archivedWithin(o.FirstIndex, o.EndIndex)
	if len(archived) > 0 && o.hasRangeOf(archived[0]) {
		return archived[0], archived[0].archiveOnly && o.betterThan(archived[0])
	}
	if len(archived) == 0 && o.EndIndex >= r.firstUnfixed() { // the log has not reached it yet, so CopyArchive counts it as left to copy
		return nil, true
	}
	kept := l.segments()
	kept = kept[max(0, startingAfter(kept, o.FirstIndex)-1):startingAfter(kept, o.EndIndex)]
	if len(archived) == 0 && len(kept) == 0 { // nothing here has any of its range
		return nil, true
	}
	if len(archived) == 0 && o.hasRangeOf(kept[0]) { // the log has its own version
		archivesOwnVersion := l.opts.Load().Archive && !kept[0].archived
		return nil, o.betterThan(kept[0]) || !archivesOwnVersion && len(o.damage) == 0
	}
	// The boundaries differ. Either one side has merged, or a recovery has continued the log without some of these frames.
	merged := o.Gaps || len(archived) == 0 && kept[0].gaps
	recovered := slices.ContainsFunc(slices.Concat(archived, kept), (*segment).repaired)
	lacked := len(archived) == 0 || len(r.missingSlices(o.segmentEntry)) > 0
	return nil, merged && !recovered && lacked && len(o.damage) == 0
}

// copyBatch copies segments and adds them to the archive. If one fails, it adds those before it. relist means that the
// source found the failed segment damaged, so the caller must fetch the list again.
func (r *Replica) copyBatch(ask func([]byte) ([]byte, error), batch []remoteSegment) (relist bool, err error) {
	l := r.log
	files, err := l.fs.ReadDir(archiveDir)
	if ignoreMissing(err) != nil {
		return false, err
	}
	// Remove the partial files of interrupted copies that this batch does not continue.
	for _, f := range files {
		name := path.Join(archiveDir, f.Name)
		if path.Ext(name) == ".part" && !slices.ContainsFunc(batch, func(o remoteSegment) bool { return o.part() == name }) {
			if err := l.fs.Remove(name); err != nil {
				return false, err
			}
		}
	}
	for i := range batch {
		o := &batch[i]
		verify := r.verifier(&o.segmentEntry)
		if len(o.damage) > 0 {
			verify = func(vfs.File) error { return nil } // its frames are verified when it is first read
		}
		err := r.fetch(ask, requestArchived, o.ID, o.part(), o.Size, verify)
		if err == nil {
			continue
		}
		if len(o.damage) == 0 && !errors.Is(err, ErrNoSpace) && !vfs.NoSpace(err) {
			// Ask the source whether its segment is damaged. If so, the list is fetched again. Otherwise the error stands.
			if damaged, _ := ask(fileRequest(requestArchivedCheck, o.ID, 0)); len(damaged) > 0 {
				relist, err = true, nil
			}
		}
		return relist, errors.Join(err, r.addToArchive(batch[:i]))
	}
	return false, r.addToArchive(batch)
}

// addToArchive adds the copies of segments to the archive, and builds their indexes.
func (r *Replica) addToArchive(batch []remoteSegment) error {
	r.log.mu.Lock()
	added, err := r.enterArchive(batch)
	r.log.mu.Unlock()
	return errors.Join(err, r.log.buildIndexes(added))
}

// enterArchive adds a batch of copied segments to the archive, and returns the new segments. The archive may have
// changed during the copy, so each is judged again. It is added whole, replaces a worse version, is cut into the ranges
// that the archive still lacks, or is discarded. The caller holds mu.
func (r *Replica) enterArchive(batch []remoteSegment) (added []*segment, err error) {
	l := r.log
	if err := l.checkWritable(); err != nil || len(batch) == 0 {
		return nil, err
	}
	var copies []archiveCopy
	var replaced []*segment
	for _, o := range batch {
		var parts []archiveCopy
		old, ok := r.wants(&o) // the archive may have changed during the copy
		whole := old != nil || len(l.archivedWithin(o.FirstIndex, o.EndIndex)) == 0
		if ok && !whole {
			parts, err = r.writeSlices(o.part(), o.segmentEntry)
		}
		if ok && whole {
			parts = []archiveCopy{{o, o.part()}}
		} else if err == nil {
			err = l.fs.Remove(o.part())
		}
		if err != nil {
			return nil, err
		}
		copies = append(copies, parts...)
		if ok && old != nil {
			replaced = append(replaced, old)
		}
	}
	return r.addCopies(copies, replaced)
}

// addCopies assigns ids and file names to segments, and adds them to ARCHIVE in place of others; mu is held. Until then
// MANIFEST lists them as being removed, so that recovery deletes their files.
func (r *Replica) addCopies(copies []archiveCopy, replaced []*segment) (added []*segment, err error) {
	l := r.log
	for _, c := range copies {
		e, damage := c.segmentEntry, slices.Clone(c.damage)
		e.ID = l.manifest.NextSegment
		l.manifest.NextSegment++
		for i := range damage {
			damage[i].Segment = e.ID
		}
		s := l.segmentOf(&e)
		s.archiveOnly, s.verified = true, len(damage) == 0
		s.moved.Store(true)
		s.damage.Store(&damage)
		added = append(added, s)
	}
	l.deleting = slices.Concat(l.deleting, added)
	err = l.writeManifest()
	for i := 0; err == nil && i < len(added); i++ {
		err = l.fs.Rename(copies[i].file, added[i].walName())
	}
	if err == nil {
		err = l.fs.SyncDir(archiveDir)
	}
	if err != nil {
		return nil, err
	}
	// After a failure here, the renamed files stay until the next start deletes them.
	if err := l.changeArchive(added, replaced); err != nil {
		return nil, err
	}
	l.deleting = slices.DeleteFunc(l.deleting, func(s *segment) bool { return slices.Contains(added, s) })
	return added, l.writeManifest()
}
