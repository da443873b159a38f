package backup

import (
	"context"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// renewEvery is well below the minute after which the nodes release a backup's files.
const renewEvery = 10 * time.Second

// keepHeld keeps the nodes holding the files of the backup id, which they would otherwise release after a minute. It
// renews the backup until the returned function is called, which tells the nodes to release the files.
func keepHeld(ctx context.Context, cl rpc.Asker, id uint64) (release func() error) {
	tell := func(action adminwire.BackupAction) func(context.Context) {
		return func(ctx context.Context) {
			_ = cl.Ask(ctx, protocol.OpBackupRead, "", &adminwire.BackupRead{Backup: id, Action: action}, nil) // the hold expires, which fails any later read
		}
	}
	end := keepAlive(ctx, tell(adminwire.BackupRenew), tell(adminwire.BackupEnd))
	return func() error {
		end()
		return nil
	}
}

// keepAlive calls renew regularly until the returned function is called, which calls release even if ctx has ended.
func keepAlive(ctx context.Context, renew, release func(context.Context)) (end func()) {
	renewing, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for concurrent.Sleep(renewing, renewEvery) == nil {
			renew(renewing)
		}
	})
	return func() {
		stop()
		running.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		release(ctx)
	}
}
