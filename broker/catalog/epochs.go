package catalog

import (
	"encoding/json"
	"errors"
	"io/fs"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The EPOCHS file of the data directory is a sealed file of this kind. Its body is JSON:
//
//	{"spent":7}
const (
	EpochsFile    = "EPOCHS" // its name; absent until a topic was deleted that groups read
	epochsKind    = "epochs" // of sealed file
	epochsVersion = 1        // of its body
)

// The values assumed for epochs that cannot be read.
const (
	damagedSpent = 1 << 30 // for all topics, if the EPOCHS file is damaged
	unreadSpent  = 1 << 20 // added to a topic's first epoch for a deleted partition that could not be opened
)

// Epochs is the highest owner epoch that groups had in deleted topics. Epochs of later topics start above it, so an
// owner of a partition of a deleted topic cannot own it in a new topic of the same name.
//
// Ownership: not safe for concurrent use.
type Epochs struct {
	disk  vfs.FS
	spent uint32
}

type epochsRecord struct {
	Spent uint32 `json:"spent"`
}

// OpenEpochs reads the EPOCHS file. damaged reports that it is unreadable; a value above any epoch ever used is then
// assumed.
//
// Errors: sealed.ErrNewer; those of the disk.
func OpenEpochs(disk vfs.FS) (e *Epochs, damaged, err error) {
	body, _, err := sealed.ReadEither(disk, EpochsFile, epochsKind, epochsVersion)
	if errors.Is(err, fs.ErrNotExist) {
		return &Epochs{disk: disk}, nil, nil
	}
	// Only a damaged file is tolerated. A disk error or the format of a newer release stops the start.
	if _, bad := errors.AsType[*sealed.Error](err); err != nil && (!bad || errors.Is(err, sealed.ErrNewer)) {
		return nil, nil, err
	}
	var r epochsRecord
	if err == nil {
		err = json.Unmarshal(body, &r)
	}
	if err != nil {
		r.Spent = damagedSpent
	}
	return &Epochs{disk, r.Spent}, err, nil
}

// Spent is the highest owner epoch of topics that were deleted; 0 = there was none.
func (e *Epochs) Spent() uint32 { return e.spent }

// Spend records the highest epoch of a topic that is about to be deleted.
//
// Durability: durable when it returns nil.
func (e *Epochs) Spend(epoch uint32) error {
	// The file keeps only the highest epoch of all deleted topics, above which the groups of later topics start.
	if epoch <= e.spent {
		return nil
	}
	body, err := json.Marshal(&epochsRecord{epoch})
	if err == nil {
		err = sealed.Write(e.disk, EpochsFile, epochsKind, epochsVersion, body)
	}
	if err == nil {
		e.spent = epoch
	}
	return err
}

// SpentUnread is the epoch assumed for a partition that could not be opened, in a topic whose epochs started above
// from.
func SpentUnread(from uint32) uint32 { return max(from+unreadSpent, from) }
