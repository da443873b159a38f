package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

var _ = serve(protocol.OpClusterBackup, func(c *call, m *adminwire.BackupRequest) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	return c.Cluster.BeginBackup(c.ctx, m)
})

var _ = serve(protocol.OpBackupRead, func(c *call, m *adminwire.BackupRead) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	return c.Cluster.ReadBackup(c.ctx, m)
})

var _ = serve(protocol.OpRestoreBegin, func(c *call, m *adminwire.RestoreBegin) (Reply, error) {
	return c.Restores.Begin(c.ctx, c.key, m)
})

var _ = serve(protocol.OpRestoreStep, func(c *call, m *adminwire.RestoreStep) (Reply, error) {
	return c.Restores.Step(c.key, m)
})

var _ = serve(protocol.OpRestoreCommit, func(c *call, m *adminwire.RestoreID) (Reply, error) {
	return nil, c.Restores.Commit(c.ctx, c.key, m.Restore)
})
