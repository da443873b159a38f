package service

import "github.com/millrace-mq/millrace/internal/message/clusterinfo"

func (c *call) clusterBackup(m *clusterinfo.BackupRequest) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.BeginBackup(c.ctx, m)
}

func (c *call) backupRead(m *clusterinfo.BackupRead) (Reply, error) {
	if c.Cluster == nil {
		return nil, clusterinfo.ErrStandalone
	}
	return c.Cluster.ReadBackup(c.ctx, m)
}
