package operate

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// The code in transaction*.go has the commands that list, show and end the transactions of transactional producers.

// ListTransactions is the command transactions ls.
var ListTransactions = cli.Command{
	Name:    "transactions ls",
	Summary: "List transactional IDs, or the open transactions of a topic",
	Help: "# Transactional IDs\n" +
		"Each row has the state of an ID's latest transaction: open, committed, aborted, or empty if there was none. The " +
		"age is that of an open transaction. An ID is forgotten after transactions.id_retention, by default seven days. " +
		"A transaction that only you can end has a row of its own, with the state in_doubt.\n" +
		"# The transactions of a topic\n" +
		"With --topic, the partitions are asked instead of the coordinators. Readers wait at the lowest offset of each " +
		"partition. The state in_doubt means that the end of a transaction was lost, and that it stays open until you end it.",
	Prepare: "millrace produce orders hi -q",
	Examples: "millrace transactions ls --open # those that are open now\n" +
		"millrace transactions ls --topic orders # what its readers wait for",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		open := fs.Bool("open", false, "list only the IDs with an open transaction")
		topic := fs.String("topic", "", "list the transactions that are open in the partitions of `TOPIC`")
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				if *topic != "" {
					return listTopic(ctx, c, cl, *topic)
				}
				return listIDs(ctx, c, cl, *open)
			})
		}
	},
}

// transactionFacts describe a transactional ID.
type transactionFacts struct {
	ID         string              `json:"id"`
	State      string              `json:"state"`
	User       string              `json:"user"`
	Age        int64               `json:"age_seconds"` // 0 unless it is open
	Timeout    float64             `json:"timeout_seconds"`
	ProducerID string              `json:"producer_id"`
	Epoch      uint16              `json:"epoch"`
	Changed    string              `json:"changed"`
	Partitions map[string][]uint32 `json:"partitions"`
}

func isOpen(info *client.TransactionInfo) bool { return info.State == txn.Open.String() }

func secondsSince(began, now time.Time) int64 { return int64(max(0, now.Sub(began)) / time.Second) }

func factsOf(info *client.TransactionInfo, now time.Time) transactionFacts {
	f := transactionFacts{ID: info.ID, State: info.State, User: info.User, Timeout: info.Timeout.Seconds(), ProducerID: fmt.Sprintf("%016x", info.ProducerID),
		Epoch: info.Epoch, Changed: info.Changed.UTC().Format(time.RFC3339), Partitions: info.Partitions}
	if isOpen(info) {
		f.Age = secondsSince(info.Began, now)
	}
	return f
}

// factsOfDoubts returns the rows of transactions ls for the transactions that are in doubt, which means that their end
// was lost and only an operator can decide them. The broker lists one for each topic, so they are reduced to one row
// for each producer.
func factsOfDoubts(doubts []activity.Doubt, now time.Time) (list []transactionFacts) {
	for _, d := range doubts {
		if slices.ContainsFunc(list, func(f transactionFacts) bool { return f.ProducerID == d.ProducerID }) {
			continue
		}
		began := now.Add(-time.Duration(d.Age) * time.Second)
		list = append(list, transactionFacts{ID: d.ID, State: stateInDoubt, Age: int64(d.Age), ProducerID: d.ProducerID, Changed: began.UTC().Format(time.RFC3339)})
	}
	return list
}

// listIDs prints the transactional IDs, or only those with an open transaction, together with the transactions that are
// in doubt.
func listIDs(ctx context.Context, c *cli.Call, cl *client.Client, openOnly bool) error {
	var list []transactionFacts
	for info, err := range cl.Transactions(ctx) {
		if err != nil {
			return err
		}
		if !openOnly || isOpen(&info) {
			list = append(list, factsOf(&info, c.Now()))
		}
	}
	doubts, err := manage.TransactionDoubts(ctx, raw.Of(cl))
	if err != nil {
		return err
	}
	list = append(list, factsOfDoubts(doubts, c.Now())...)
	slices.SortStableFunc(list, func(a, b transactionFacts) int { return cmp.Compare(a.ID, b.ID) })
	out := c.Rows("id", "state", "user", "age_seconds", "timeout_seconds", "changed")
	for _, f := range list {
		out.Add(f.ID, f.State, f.User, f.Age, f.Timeout, f.Changed)
	}
	return out.Flush()
}

// ShowTransaction is the command transactions show.
var ShowTransaction = cli.Command{
	Name:    "transactions show",
	Args:    "ID",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show a transactional ID and the partitions of its open transaction",
	Help: "# Output\n" +
		`With -o json: {"id","state","user","age_seconds","timeout_seconds","producer_id","epoch","changed","partitions":{}}.`,
	Examples: "millrace transactions show billing-1 # its state, age and partitions",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				info, err := cl.DescribeTransaction(ctx, c.Args[0])
				if err != nil {
					return err
				}
				f := factsOf(&info, c.Now())
				return c.Object(f, func(w io.Writer) {
					line := func(name, value string) { fmt.Fprintf(w, "%-9s %s\n", name, cli.Printable(value)) }
					line("id", f.ID)
					line("state", f.State)
					if isOpen(&info) {
						line("age", (time.Duration(f.Age) * time.Second).String())
					}
					line("timeout", info.Timeout.String())
					line("user", cmp.Or(f.User, "-"))
					line("producer", fmt.Sprintf("%s, epoch %d", f.ProducerID, f.Epoch))
					line("changed", f.Changed)
					for _, topic := range slices.Sorted(maps.Keys(f.Partitions)) {
						line("topic", fmt.Sprintf("%s, partitions %v", topic, slices.Sorted(slices.Values(f.Partitions[topic]))))
					}
				})
			})
		}
	},
}
