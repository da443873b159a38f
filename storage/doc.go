// Package storage implements the log: one append-only sequence of DATA frames per partition, in segment files with
// sparse memory-mapped indexes. It knows nothing of topics. It imports protocol because frames are stored in their
// wire format.
//
// # On disk
//
//	DIR/LOCK                     flock: a second broker refuses to start and names the holder
//	DIR/NODE                     node id, clean-shutdown marker
//	DIR/ENDS                     the durable end of each open log
//	DIR/JOURNAL.0  JOURNAL.1     copies of small appends to all logs; absent after a clean stop
//	DIR/…/<partition>/
//	    MANIFEST                 the segments, the ends of the sealed ones, damage, epoch
//	    <base>-<seg>.wal         DATA frames only, followed by preallocated zeros
//	    <base>-<seg>.idx         sparse index; derived, and rebuilt if in doubt
//	    <index>.state            checkpoint of the state that control records produce
//	    <hash>-a.chunk, -b.chunk the two copies of a part of that state, which checkpoints share
//	    ARCHIVE  archive/        segments that retention and compaction removed, with LogOptions.Archive
//	    incoming/                files being copied from the leader, in a Replica
//	    quarantine/              unreadable bytes and files, which are never deleted
//
// # Invariants
//
//  1. The frames of a log have consecutive indexes. Their offsets, timestamps and terms never decrease.
//  2. A segment is complete and durable before a later one holds a frame, so only the last one is
//     scanned after an unclean stop.
//  3. A byte below a published end is never changed or truncated while that end is valid, because
//     sendfile passes references to pages, not copies.
//  4. A reader holds a reference to its segment. A file is closed or deleted after its last reader
//     has finished.
//  5. After an fsync fails, the log acknowledges no more writes.
//  6. A durable frame is flushed in its segment or in the journal. The journal is replayed before any log is
//     opened, and has no record of bytes that were truncated.
//
// # Levels
//
// Append returns when the bytes are written. Group commit makes them durable: one syncer per disk flushes everything
// that was appended during the previous flush, and reports the durable end through LogOptions.OnDurable. Small
// appends to several logs share one flush of the journal and, with Stage and WriteStaged, one write.
package storage
