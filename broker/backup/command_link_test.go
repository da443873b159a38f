package backup_test

import (
	"github.com/millrace-mq/millrace/broker/backup"
	commands "github.com/millrace-mq/millrace/cmd/millrace/backup"
)

func init() {
	backup.Backup, backup.Cluster = commands.Backup, commands.Cluster
	backup.Restore, backup.RestoreTopic = commands.Restore, commands.RestoreTopic
	backup.ListPoints, backup.VerifyStore = commands.ListPoints, commands.VerifyStore
}
