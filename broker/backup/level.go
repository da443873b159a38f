package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A backup file carries the level of its source, so that upgrade.hold cannot promise a rollback for restored data that
// has none. The level is read after the cut, because a broker records it before using it. In doubt it is the current
// one.

// levelOfDirectory returns the upgrade level of a data directory, which tells the oldest release that can read its
// data. If the NODE file cannot be read, it assumes the current level, so that the backup promises no rollback.
func levelOfDirectory(tree vfs.FS) meta.Level {
	n, err := nodefile.Read(tree)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return meta.CurrentLevel
	}
	return meta.Level(n.Level)
}

// A cluster is asked this often for the state of its upgrade, with these pauses.
const (
	statusAttempts = 3
	statusPause    = 500 * time.Millisecond
)

// levelAssumedWarning is shown for a backup whose level had to be assumed.
const levelAssumedWarning = "the cluster did not say whether its upgrade is complete, so this backup is marked as made after it, " +
	"and the previous release will refuse it; if you may need a rollback, make another backup"

// askUpgrade asks the cluster for its status until that says whether the upgrade to this release is complete. It
// returns nil if the state is still unknown after statusAttempts tries.
func askUpgrade(ctx context.Context, cl rpc.Asker) *adminwire.Status {
	for attempt := 1; ; attempt++ {
		s, err := adminwire.AskStatus(ctx, cl, "")
		if err == nil && adminwire.UpgradeState(s.Upgrade) != adminwire.UpgradeUnknown {
			return s
		}
		if attempt == statusAttempts || concurrent.Sleep(ctx, statusPause) != nil {
			return nil
		}
	}
}

// clusterLevel finds the upgrade level of a cluster's data, also across the upgrades that a continuous backup outlasts.
// If the cluster does not say, the current level is assumed, so that the backup promises no rollback.
type clusterLevel struct {
	upgraded meta.Level // the level of an upgrade that is known to be complete, or 0
}

// ask returns the cluster's level, and whether it had to be assumed. The cluster's status involves every node, so once
// an upgrade is known to be complete, ask only checks cheaply that the level has not risen since. The level tells which
// releases can read the data.
func (f *clusterLevel) ask(ctx context.Context, cl rpc.Asker) (level meta.Level, assumed bool) {
	if f.upgraded != 0 {
		var reply rpc.PreflightReply
		if err := cl.Ask(ctx, protocol.OpPreflight, "", &rpc.Preflight{}, &reply); err == nil && meta.Level(reply.Level) <= f.upgraded {
			return f.upgraded, false
		}
	}
	status := askUpgrade(ctx, cl)
	if status == nil { // no answer: assume at least this release's level
		return max(f.upgraded, meta.CurrentLevel), f.upgraded == 0
	}
	level = max(f.upgraded, levelOfStatus(status))
	if level >= meta.CurrentLevel && adminwire.UpgradeState(status.Upgrade) == adminwire.UpgradeComplete {
		f.upgraded = level
	}
	return level, false
}

// levelOfStatus derives the level of a cluster's data from its status: that of the previous release while the cluster
// can still return to it, and a higher one after. The node may run a later release.
func levelOfStatus(s *adminwire.Status) meta.Level {
	previous, known := releases.Find(s.PreviousRelease)
	complete := adminwire.UpgradeState(s.Upgrade) == adminwire.UpgradeComplete
	switch {
	case !known && complete: // the node is newer than this program
		return meta.CurrentLevel + 1
	case complete:
		return previous.Level + 1
	case !known || s.CanReturn == nil || !*s.CanReturn:
		return meta.CurrentLevel
	}
	return previous.Level
}

// passOnLevel records a backup file's level in the locked directory into which it is restored, so that the broker knows
// to which release the data can return. It refuses an existing directory with a lower level, which would lose its
// rollback. Every directory gets at least meta.BaseLevel, because this build has written to the restored logs.
func passOnLevel(tree vfs.FS, level meta.Level) error {
	n, err := nodefile.Read(tree)
	if errors.Is(err, fs.ErrNotExist) { // a new directory, which gets an identity; | 1 keeps the ID from being 0
		return nodefile.Enroll(tree, nodefile.Node{ID: rand.Uint64() | 1, Clean: true, Level: uint32(level)})
	}
	if err != nil {
		return err
	}
	if own := max(meta.Level(n.Level), meta.BaseLevel); own < level {
		return fmt.Errorf("the directory can still return to release %s, but the archive's data cannot: start its broker once without upgrade.hold, or restore into a new directory", releases.At(own).Version)
	}
	return nodefile.Raise(tree)
}
