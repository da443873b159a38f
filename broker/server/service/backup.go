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
