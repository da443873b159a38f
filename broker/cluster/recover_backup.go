package cluster

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
)

// SurvivorImage describes a stopped member's directory, for a backup before a recovery.
type SurvivorImage struct {
	Files []storage.ImageFile // TOPIC and ACCESS, as a standalone broker has them

	// Epochs has the directory of every partition, also of those without a replica here, with an epoch above any that
	// the cluster has used.
	Epochs map[string]uint32
}

// ReadSurvivorImage reads the metadata that Recover would keep. The caller has locked the directory.
func ReadSurvivorImage(d Directory) (*SurvivorImage, error) {
	s, err := readSurvivor(d)
	if err != nil {
		return nil, err
	}
	if s.bootstrap.Unfinished != nil {
		return nil, errUnfinished
	}
	metadata, _, err := bestCopy([]*survivor{s}, metaDir)
	if err != nil {
		return nil, err
	}
	state, _, err := replayMetadata(metadata)
	if err != nil {
		return nil, fmt.Errorf("its metadata log is damaged: %w", err)
	}
	image := &SurvivorImage{Epochs: map[string]uint32{}}
	for _, p := range partitionsOf(state.Topics()...) {
		image.Epochs[p.dir()] = p.placement().Epoch + meta.EpochMargin
	}
	image.Files, err = metadataFiles(state.Topics(), state.Access().Table)
	return image, err
}
