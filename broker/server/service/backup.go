package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
)

var _ = serve(protocol.OpClusterBackup, func(c *call, m *clusterinfo.BackupRequest) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.BeginBackup(c.ctx, m)
})

var _ = serve(protocol.OpBackupRead, func(c *call, m *clusterinfo.BackupRead) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.ReadBackup(c.ctx, m)
})
