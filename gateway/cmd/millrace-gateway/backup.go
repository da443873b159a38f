package main

import (
	"context"
	"slices"
	"strings"

	_ "golang.org/x/crypto/x509roots/fallback" // the image has no certificate authorities

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/gateway/internal/s3store"
)

// backupCommands are those of millrace that take a store. Here it can be in S3, whose SDK the broker does not link.
var backupCommands = []cli.Command{backup.Backup, backup.Cluster, backup.Restore, backup.RestoreTopic, backup.ListPoints, backup.VerifyStore}

func isBackupCommand(args []string) bool {
	return len(args) > 0 && slices.ContainsFunc(backupCommands, func(c cli.Command) bool { return strings.Fields(c.Name)[0] == args[0] })
}

func runBackupCommand(ctx context.Context, args []string) cli.ExitCode {
	return cli.Run(backupstore.WithS3(ctx, s3store.Open), backupCommands, args, processWorld())
}
