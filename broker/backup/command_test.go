package backup

import "github.com/millrace-mq/millrace/cmd/millrace/cli"

// The commands import this package, so command_link_test.go sets them.
var Backup, Cluster, Restore, RestoreTopic, ListPoints, VerifyStore cli.Command
