package meta

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/releases"
)

// Level numbers the stored formats and commands that a release understands. A feature above BaseLevel may be used only
// once every node has its level, so that an upgrade can be rolled out node by node, held, and rolled back.
type Level = releases.Level

// LevelSavedBacklogs allows the checkpoint section of the jobs that a narrowed filter has yet to examine. Release 0.9.0
// refuses that section.
const LevelSavedBacklogs Level = 9

// LevelSavedWithdrawals allows the checkpoint section that counts purged and skipped messages. Release 0.9.0 refuses
// that section.
const LevelSavedWithdrawals Level = 9

// LevelStreamSlices lets a node forward protocol.SubscribeSlices. Release 0.9.0 refuses that flag.
const LevelStreamSlices Level = 9

// LevelSharedInFlight makes max_in_flight one limit for all partitions. Release 0.9.0 cannot say how many slots it has.
const LevelSharedInFlight Level = 9

// LevelHeadersInIDs makes a message's headers part of what is remembered with its ID. Release 0.9.0 would take every
// repeat of such a message for a conflict.
const LevelHeadersInIDs Level = 9

// LevelHiddenFromReaders marks a frame for one queue, so that readers skip it and it replaces no value in a compacted
// topic. Release 0.9.0 would give a frame with that mark to every queue.
const LevelHiddenFromReaders Level = 9

// LevelGrowthWithIDs lets a topic that remembers message IDs gain partitions. Release 0.9.0 cannot store the time of that
// change, and does not ask other partitions for IDs.
const LevelGrowthWithIDs Level = 9

// LevelGroupLetters allows the dead letters of consumer groups, and frames that are redriven to one group.
// Release 0.9.0 would give such a frame to every queue.
const LevelGroupLetters Level = 9

// LevelKeyRate allows the queue setting key_rate. Release 0.9.0 can neither read nor apply it.
const LevelKeyRate Level = 9

// LevelFilteredRewinds allows the rewind of a queue with a filter in a cluster. Release 0.9.0 would discard the waiting
// jobs that do not match.
const LevelFilteredRewinds Level = 9

// BaseLevel is the lowest level of a running broker. Only later features need a gate.
const BaseLevel = releases.BaseLevel

// CurrentLevel is the level of this build, and of the features that no release has. It rises with each release, so it
// must not gate a feature.
var CurrentLevel = releases.Latest().Level + 1

// HoldLevel translates the setting upgrade.hold, which names the release that the data must stay readable for, into
// that release's level. It returns 0 for the empty string, and an error for a release at which an upgrade cannot be
// held.
func HoldLevel(release string) (Level, error) {
	if release == "" {
		return 0, nil
	}
	if r, ok := releases.Find(release); ok && r.Level >= BaseLevel {
		return r.Level, nil
	}
	return 0, fmt.Errorf("an upgrade can be held only at release %s, not at %q", strings.Join(releases.Holdable(), " or "), release)
}

// HoldAt returns the value of upgrade.hold that keeps a broker at a level, or as near to it as a broker can be.
func HoldAt(level Level) string {
	if level >= CurrentLevel {
		return ""
	}
	return releases.At(max(level, BaseLevel)).Version
}
