package cluster

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// archiveDir holds the archived segments in the directory of a log.
const archiveDir = "archive"

// readArchive returns the archived segments of a survivor's log, and none if their list is missing or damaged.
func (s *survivor) readArchive(dir string) ([]manifest.Segment, error) {
	var a manifest.Archive
	body, _, err := sealed.ReadEither(s.view, path.Join(dir, manifest.ArchiveName), "archive", manifest.Version)
	if err == nil {
		err = a.Decode(body)
	}
	if replica.IsDamage(err) {
		return nil, nil
	}
	return a.Segments, err
}

// worthGathering selects the archived segments of another survivor (list) that may hold messages which the kept archive
// (have) lacks. Segments beyond index end, where the kept log ends, are left out. So is a segment whose range the kept
// archive has at the same size or larger, since only compaction makes a range smaller. Merged segments have other
// ranges, so their sizes prove nothing.
func worthGathering(list, have []manifest.Segment, end uint64) []manifest.Segment {
	type indexes struct{ first, last uint64 }
	sizes := map[indexes]int64{}
	for _, s := range have {
		sizes[indexes{s.FirstIndex, s.EndIndex}] = s.Size
	}
	return slices.DeleteFunc(list, func(s manifest.Segment) bool {
		return s.Size <= sizes[indexes{s.FirstIndex, s.EndIndex}] || s.EndIndex > end
	})
}

// gatherArchives copies the archived segments that the kept copy of a partition lacks from the other survivors to
// replica.AsideDir, where the node adopts them after its start.
func (p *recoveryPlan) gatherArchives(ctx context.Context, part topicPartition, kept logCopy) error {
	have, err := kept.at.readArchive(part.dir())
	if err != nil {
		return err
	}
	disk := p.survivors[0].Disk
	for _, other := range slices.DeleteFunc(slices.Clone(p.survivors), func(s *survivor) bool { return s == kept.at }) {
		list, err := other.readArchive(part.dir())
		if err != nil {
			return err
		}
		list = worthGathering(list, have, kept.end.Index)
		if len(list) == 0 {
			continue
		}
		staged, target := path.Join(stagingDir, archiveDir), path.Join(replica.AsideDir(part.id()), "of-"+other.node.String())
		names := []string{manifest.ArchiveName}
		for _, s := range list {
			names = append(names, path.Join(archiveDir, s.File()))
		}
		if err := vfs.MakeDir(disk, path.Join(staged, archiveDir)); err != nil {
			return err
		}
		for _, name := range names {
			err := copyFile(other.view, path.Join(part.dir(), name), disk, path.Join(staged, name))
			// A crash may have interrupted the segment's move into the archive, so look for it in the log's directory.
			if errors.Is(err, fs.ErrNotExist) {
				err = copyFile(other.view, path.Join(part.dir(), path.Base(name)), disk, path.Join(staged, name))
			}
			// A file that is in neither place is left out, so that it does not prevent the recovery.
			if err != nil && !errors.Is(err, fs.ErrNotExist) || ctx.Err() != nil {
				return errors.Join(err, ctx.Err())
			}
		}
		if err := errors.Join(disk.SyncDir(path.Join(staged, archiveDir)), disk.SyncDir(staged), disk.RemoveAll(target)); err != nil {
			return err
		}
		if err := moveDir(disk, staged, target); err != nil {
			return err
		}
	}
	return nil
}
