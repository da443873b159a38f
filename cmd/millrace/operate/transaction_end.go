package operate

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// EndTransaction is the command transactions end.
var EndTransaction = cli.Command{
	Name:    "transactions end",
	Args:    "[ID]",
	MinArgs: 0, MaxArgs: 1,
	Summary: "Abort an open transaction, or decide one that is in doubt",
	Help: "# A whole transaction\n" +
		"With ID, the open transaction is aborted in all its partitions. Its producer gets an error. A Go producer can " +
		"then begin another, but a Kafka producer is fenced and must be restarted. Only the producer can commit a " +
		"transaction, because messages may still be missing. This needs the rights describe and delete on the ID.\n" +
		"# In one partition\n" +
		"--topic and --partition end a transaction that only a partition still holds, as after a repair. --offset " +
		"selects it, as `transactions ls --topic` shows it; without that flag, it is the first of that list. The command " +
		"refuses a transaction that its coordinator still has open. The outcome cannot be changed later. This needs the " +
		"admin right.",
	Prepare:  "millrace produce orders hi -q",
	Examples: "millrace transactions end billing-1 --abort --yes # so that readers go on",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var e ending
		abort := fs.Bool("abort", false, "hide its messages for good")
		fs.BoolVar(&e.commit, "commit", false, "make its messages readable; only with --topic")
		fs.StringVar(&e.topic, "topic", "", "end it only in a partition of `TOPIC`")
		verb.PartitionVar(fs, &e.partition, "the partition `N` of --topic")
		offset := fs.Uint64("offset", 0, "the `OFFSET` of its first message in that partition")
		e.consent = verb.ConsentFlags(fs, "ended")
		return func(ctx context.Context, c *cli.Call) error {
			fs.Visit(func(f *flag.Flag) {
				if f.Name == "offset" {
					e.offset = offset
				}
			})
			whole := len(c.Args) == 1
			switch {
			case e.commit == *abort:
				return cli.Usagef("transactions end: give either --commit or --abort")
			case whole && (e.topic != "" || e.partition.Given || e.offset != nil), !whole && (e.topic == "" || !e.partition.Given):
				return cli.Usagef("transactions end: give either an ID, or --topic and --partition")
			case whole && e.commit:
				return cli.Usagef("transactions end: only its producer can commit an open transaction; for one that is in doubt, give --topic and --partition")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				if whole {
					return e.abortWhole(ctx, c, cl, c.Args[0])
				}
				return e.endInPartition(ctx, c, cl)
			})
		}
	},
}

// ending has the flags of transactions end.
type ending struct {
	commit    bool
	topic     string
	partition verb.Partition
	offset    *uint64 // nil = the first transaction
	consent   *verb.Consent
}

// unknownID stands for a transactional ID that a partition has lost. Any coordinator can then relay the outcome.
const unknownID = "unknown"

// abortWhole aborts the open transaction of a transactional ID in all its partitions, after asking the user. It fails
// if the ID has no open transaction.
func (e *ending) abortWhole(ctx context.Context, c *cli.Call, cl *client.Client, id string) error {
	var d txn.Description
	if err := txn.ValidID(id); err != nil {
		return err
	}
	if err := raw.Of(cl).Ask(ctx, protocol.OpTxnDescribe, id, &txn.Describe{}, &d); err != nil {
		return err
	}
	if d.Status.State != txn.Open {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("%q has no open transaction: its state is %s", id, d.Status.State))
	}
	// The serial keeps the request from ending a transaction that begins while the user is asked.
	return e.force(ctx, c, cl, id, &txn.Force{Serial: d.Status.Serial}, fmt.Sprintf("the transaction of %q", id))
}

// endInPartition forces the end of a transaction that is open in one partition: the one that begins at e.offset, or
// else the first that the broker lists. If the partition does not name its transactional ID, that is looked up by the
// producer.
func (e *ending) endInPartition(ctx context.Context, c *cli.Call, cl *client.Client) error {
	p := txn.Partition{Topic: e.topic, Number: e.partition.Number}
	list, err := txn.OpenIn(ctx, raw.Of(cl), p)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(list, func(t txn.ProducerState) bool { return e.offset == nil || t.First == *e.offset })
	if at < 0 {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s/%d has no such open transaction; see millrace transactions ls --topic %[1]s", p.Topic, p.Number))
	}
	t := list[at]
	if t.ID == "" {
		if t.ID, err = idOf(ctx, cl, t.Producer.ID); err != nil {
			return err
		}
	}
	what := fmt.Sprintf("the transaction of %q in %s/%d", t.ID, p.Topic, p.Number)
	if t.First != txn.NoMessage {
		what += fmt.Sprintf(" from offset %d", t.First)
	}
	return e.force(ctx, c, cl, t.ID, &txn.Force{Partition: p, Producer: t.Producer, Commit: e.commit}, what)
}

// idOf returns the transactional ID whose producer has producerID, or unknownID if none has. The request to end a
// transaction is sent under that ID, so that its coordinator, the broker's record of the transaction, can refuse an
// outcome that contradicts its own.
func idOf(ctx context.Context, cl *client.Client, producerID uint64) (id string, err error) {
	for info, err := range cl.Transactions(ctx) {
		if err != nil {
			return "", err
		}
		if info.ProducerID == producerID {
			id = info.ID
		}
	}
	return cmp.Or(id, unknownID), nil
}

// force asks the user to confirm, sends m to force the end of a transaction of the ID id, and prints the result. what
// describes the transaction in the prompt and the result. In a dry run nothing is sent.
func (e *ending) force(ctx context.Context, c *cli.Call, cl *client.Client, id string, m *txn.Force, what string) error {
	action, outcome := "abort", txn.Aborted
	if m.Commit {
		action, outcome = "commit", txn.Committed
	}
	agreed, err := e.consent.Ask(c, action, fmt.Sprintf("This will %s %s, which cannot be undone.", action, what))
	if err == nil && agreed {
		err = raw.Of(cl).Ask(ctx, protocol.OpTxnForce, id, m, nil)
	}
	if err != nil {
		return err
	}
	result := struct {
		ID      string `json:"id"`
		Outcome string `json:"outcome"`
		Ended   bool   `json:"ended"`
	}{id, outcome.String(), agreed}
	return c.Object(result, func(w io.Writer) { fmt.Fprintln(w, e.consent.Verb(result.Outcome, "would "+action), what) })
}
