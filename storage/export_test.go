package storage

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// Walk is WalkVersion with only the size of the version.
func (r *Replica) Walk(from, to uint64, visit func(protocol.Frame) bool) (last uint64, compacted int64, err error) {
	last, version, err := r.WalkVersion(from, to, visit)
	return last, version.Size, err
}

// FlushNow requests a flush of everything that was appended to the logs, which belong to one store. It flushes the
// journal, or a single log, on the caller's goroutine, which saves two thread switches. Other flushes run in the
// background, and are requested before it blocks.
//
// Durability: none on return; Durable and OnDurable report it.
func FlushNow(logs []*Log) { flushLogs(logs, true) }

// Rewritten reports whether compaction or a repair wrote the segment.
func (h HistorySegment) Rewritten() bool { return h.seg.gaps }

// Repaired reports whether the segment may lack frames that compaction has not removed.
func (h HistorySegment) Repaired() bool { return h.seg.repaired() }

// SaveCheckpoint stores a checkpoint without chunks.
func (l *Log) SaveCheckpoint(index uint64, body []byte) error {
	return l.saveCheckpoint(index, &checkpointfile.File{Rest: body})
}
