package storage

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/manifest"
)

// Version is the format of everything that this package writes. A file with a later version is refused, and nothing
// is written.
const Version = 1

// manifestVersion is the version of a manifest that lists a compacted segment. Software without compaction refuses it,
// instead of mistaking the gaps for damage.
const manifestVersion = manifest.Version

const (
	manifestName = manifest.Name
	nodeName     = "NODE"
	lockName     = "LOCK"

	walSuffix = ".wal"
	idxSuffix = ".idx"
)

// MaxSegmentBytes is the largest segment: positions in an index are 32 bits.
const MaxSegmentBytes = protocol.MaxSegmentBytes

// MaxSegmentID bounds the ids of segments.
const MaxSegmentID = manifest.MaxID

// stem is a segment's file name without the suffix: base offset and id. Ids are never reused in a log, so a replacement
// file never has the name of the file that it replaces.
func stem(base, id uint64) string { return fmt.Sprintf("%020d-%d", base, id) }

// parseStem reads the base offset and the ID back from a file name with the given suffix. ok is false unless stem would
// give exactly that name, so that other files are never taken for segments.
func parseStem(name, suffix string) (base, id uint64, ok bool) {
	s, ok := strings.CutSuffix(name, suffix)
	if !ok {
		return 0, 0, false
	}
	b, i, ok := strings.Cut(s, "-")
	if !ok || len(b) != 20 {
		return 0, 0, false
	}
	base, err1 := strconv.ParseUint(b, 10, 64)
	id, err2 := strconv.ParseUint(i, 10, 64)
	return base, id, err1 == nil && err2 == nil && id < manifest.MaxID && stem(base, id) == s
}
