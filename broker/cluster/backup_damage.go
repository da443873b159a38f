package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/scan"
)

// verify checks a segment in which the backup's client has found damage. If the file on this node is damaged too, it
// marks the replica, which then hands over and is rebuilt, and returns the damage. It returns nil for an intact
// segment, and for a file that is not a segment.
func (b *heldBackup) verify(ctx context.Context, f storage.ImageFile) error {
	b.mu.RLock()
	i := slices.IndexFunc(b.images, func(image heldImage) bool { return strings.HasPrefix(f.Name, image.dir()+"/") })
	if i < 0 || path.Ext(f.Name) != backupfile.LogSuffix {
		b.mu.RUnlock()
		return nil
	}
	image := b.images[i]
	b.mu.RUnlock()

	damage := segmentDamage(ctx, f)
	if damage == nil || !image.MarkDamaged(ctx, damage) {
		return nil
	}
	return damage
}

// segmentDamage checks the size and the checksums of a segment that is held for a backup, and returns the first damage,
// or nil. A failed read does not count as damage: the backup may have ended and closed the file, and read errors of the
// disk are tracked separately.
func segmentDamage(ctx context.Context, f storage.ImageFile) error {
	if size, err := f.File.Size(); err == nil && size < f.Size {
		return fmt.Errorf("%s has %d of its %d bytes", f.Name, size, f.Size)
	}
	w := scan.NewWindow(f.File, f.Size)
	defer w.Release()
	for pos := int64(0); pos < f.Size && ctx.Err() == nil; {
		frame, why, err := w.FrameAt(pos)
		if err != nil {
			return nil
		}
		if why != nil {
			return fmt.Errorf("%s at %d: %w", f.Name, pos, why)
		}
		pos += int64(len(frame))
	}
	return nil
}

// codeOfFailedRead tells damage from a read that may succeed later. A file is damaged if it is shorter than it was at
// the cut, or if its reads have failed for so long that diskwatch no longer asks readers to try again.
func codeOfFailedRead(err error) protocol.Code {
	read, watched := errors.AsType[*diskwatch.ReadError](err)
	lasting := watched && !read.Retry
	if lasting || errors.Is(err, io.EOF) {
		return protocol.Corrupt
	}
	return protocol.StorageFailed
}
