package main

import (
	"github.com/millrace-mq/millrace/cmd/millrace/access"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/benchmark"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/cluster"
	"github.com/millrace-mq/millrace/cmd/millrace/consume"
	"github.com/millrace-mq/millrace/cmd/millrace/definitions"
	"github.com/millrace-mq/millrace/cmd/millrace/groups"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
	"github.com/millrace-mq/millrace/cmd/millrace/nc"
	"github.com/millrace-mq/millrace/cmd/millrace/operate"
	"github.com/millrace-mq/millrace/cmd/millrace/prepare"
	"github.com/millrace-mq/millrace/cmd/millrace/produce"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/replay"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/cmd/millrace/topics"
)

// commands is the command table: it drives the parser, help, docs/reference/cli.md and the tests. To add a command,
// write it in a package beside this one, as topics and queues are,
//
//	// Ls is the command topics ls.
//	var Ls = cli.Command{
//		Name:    "topics ls",
//		Args:    "[PATTERN]",               // usage of the positional arguments
//		MinArgs: 0, MaxArgs: 1,             // MaxArgs -1 = any number
//		Summary: "List topics",
//		Help:    "# Columns\n…",            // the rules, in short paragraphs under headings; may be empty
//		Prepare: "millrace topics create a", // what the examples need; only for the test that runs them
//		Examples: "millrace topics ls # all", // lines of shell, each with a comment
//		Setup: func(fs *flag.FlagSet) cli.RunFunc {
//			key := fs.String("key", "", "`KEY` of the message")
//			cli.Alias(fs, "k", "key")
//			return func(ctx context.Context, c *cli.Call) error { … *key … c.Args[0] … }
//		},
//	}
//
// and add one line here, in the order of help. A new first word also needs a heading in cli/help_list.go.
//
// Setup declares the flags as local variables and returns the function
// that runs the command. In that function, c.Addr and c.Timeout come from the global flags; c.Rows and c.Object print
// in the form that -o asks for; c.StartProgress reports on stderr; verb.WithClient connects; cli.Usagef and
// cli.WithCode return errors that carry an exit code. Package verb has what commands share: connections, settings,
// confirmation, advice. Only version and the generator of the reference have a file here. server and dev are in
// cmd/millrace/serve, because the gateway's program runs a node too.
var commands = []cli.Command{
	serve.Server(readBuild(), nil),
	serve.Dev(readBuild()),
	produce.Command,
	consume.Command,
	topics.Ls,
	topics.Show,
	topics.Keys,
	topics.Create,
	topics.Set,
	topics.Compact,
	topics.Trim,
	topics.Rm,
	backup.RestoreTopic,
	queues.PeekCommand,
	queues.StatusCommand,
	queues.FlowCommand,
	queues.FlowsCommand,
	queues.CancelCommand,
	queues.JobsRetry,
	queues.JobsDeadLetter,
	queues.JobsPurge,
	queues.Ls,
	queues.Show,
	queues.Create,
	queues.Set,
	queues.Pause,
	queues.Resume,
	queues.Purge,
	queues.Rewind,
	queues.Rm,
	groups.Ls,
	groups.Show,
	groups.Seek,
	groups.Rm,
	operate.CheckLag,
	operate.ListTransactions,
	operate.ShowTransaction,
	operate.EndTransaction,
	queues.DelayLs,
	queues.DelayPeek,
	queues.DelayStats,
	queues.DelayCancel,
	queues.DelayNow,
	queues.DelayMove,
	queues.CronSet,
	queues.CronLs,
	queues.CronShow,
	queues.CronNext,
	queues.CronRun,
	queues.CronPause,
	queues.CronResume,
	queues.CronRm,
	topics.SchemaSet,
	topics.SchemaShow,
	topics.SchemaLs,
	topics.SchemaCheck,
	topics.SchemaRm,
	queues.DLQLs,
	queues.DLQShow,
	queues.DLQRedrive,
	queues.DLQDrop,
	queues.DLQExport,
	queues.TraceCommand,
	queues.SearchCommand,
	replay.Replay,
	operate.Top,
	operate.Stat,
	benchmark.Probe,
	benchmark.Produce,
	benchmark.Consume,
	benchmark.E2E,
	benchmark.Latency,
	benchmark.Queue,
	benchmark.Delay,
	benchmark.Idle,
	benchmark.Ratio,
	benchmark.Ceiling,
	benchmark.Consumer,
	benchmark.PerFrame,
	access.UserAdd,
	access.UserSet,
	access.UserPasswd,
	access.UserToken,
	access.UserLs,
	access.UserRm,
	access.ACLAdd,
	access.ACLRm,
	access.ACLLs,
	access.ACLCheck,
	access.ACLImport,
	access.ACLRevoke,
	definitions.Export,
	definitions.Apply,
	operate.Health,
	cluster.Status,
	cluster.Transfer,
	cluster.Move,
	cluster.Remove,
	backup.Cluster,
	cluster.Recover,
	cluster.Verify,
	cluster.Await,
	cluster.CheckMembers,
	prepare.Prepare,
	prepare.Issue,
	cluster.Init,
	operate.Conns,
	operate.Kill,
	operate.Drain,
	operate.Reload,
	operate.LogLevel,
	operate.Log,
	operate.Bundle(readBuild().Version),
	backup.Backup,
	backup.Restore,
	backup.ListPoints,
	backup.VerifyStore,
	inspect.VerifyCommand,
	inspect.RepairCommand,
	inspect.DumpCommand,
	nc.Command,
	nc.Frame,
	nc.Decode,
	nc.Tap,
	nc.Replay,
	nc.Export,
	nc.Malform,
	nc.Ping,
	nc.Explain,
	operate.AddContext,
	operate.UseContext,
	operate.ListContexts,
	operate.ShowContext,
	operate.RemoveContext,
	operate.ConfigShow,
	operate.ConfigExplain,
	operate.ConfigInit,
	cli.CompletionCommand,
	cli.ManCommand(readBuild().Version, helpTopics...),
	nc.Wireshark,
	versionCommand,
	cli.HelpWith(helpTopics...),
	docsCommand,
	examplesCommand,
	cli.CompleteCommand,
}
