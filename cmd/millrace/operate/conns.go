// Package operate implements the operator's commands: health, top, stat and check for monitoring; connections,
// drain, configuration and log; transactions; contexts; and the bundle for a bug report.
package operate

import (
	"context"
	"flag"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Conns is the command conns.
var Conns = cli.Command{
	Name:    "conns",
	Summary: "List the connections of a broker",
	Help: "# Columns\n" +
		"Prints one line per connection, including its own: ID, peer address, program name and client version, user, " +
		"age, idle time, last request, bytes in and out, open partitions, subscriptions, queue consumers, group " +
		"memberships, bytes waiting to be sent, unanswered publishes and settlements, and state.\n" +
		"Byte counts come from the kernel; bytes out are those that the peer's kernel has received. The states are " +
		"greeting (before HELLO and AUTH), serving, stalled (the client is not reading) and closing.\n" +
		"# Clients and rights\n" +
		"A client has one connection for requests and producers, and one for each reader, consumer and member. With auth " +
		"= on, this command needs the admin right on the cluster.",
	Examples: "millrace conns                # who is connected\nmillrace conns -o json        # for programs\n",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			ctx, cancel := c.Deadline(ctx)
			defer cancel()
			return withNode(ctx, c, func(cl *client.Client) error { return listConns(ctx, c, cl) })
		}
	},
}

// age is a number of seconds, shown as a duration in text output.
type age float64

// Text implements cli.Texter.
func (a age) Text() string {
	d := time.Duration(float64(a) * float64(time.Second))
	switch {
	case d >= time.Hour:
		d = d.Round(time.Minute)
	case d >= time.Second:
		d = d.Round(time.Second)
	default:
		d = d.Round(time.Millisecond)
	}
	return d.String()
}

// size is a number of bytes, shown with a unit in text output.
type size uint64

// Text implements cli.Texter.
func (s size) Text() string { return cli.HumanSize(int64(s)) }

func listConns(ctx context.Context, c *cli.Call, cl *client.Client) error {
	rows := c.Rows("id", "peer", "client", "user", "age_seconds", "idle_seconds", "last", "bytes_in", "bytes_out", "handles", "subscriptions", "consumers", "memberships", "pending_bytes", "unanswered", "legacy", "state")
	err := EachConn(ctx, cl, func(k *adminwire.Conn) error {
		last := ""
		if k.Opcode != 0 {
			last = k.Opcode.String()
		}
		rows.Add(k.ID, k.Peer, k.Client, k.User, age(float64(k.AgeMillis)/1000), age(float64(k.IdleMillis)/1000), last, size(k.BytesIn), size(k.BytesOut),
			k.Handles, k.Subscriptions, k.Consumers, k.Memberships, size(k.Pending), k.Unanswered, k.Legacy, k.State.String())
		return rows.Err()
	})
	if err != nil {
		return err
	}
	return rows.Flush()
}

// EachConn calls f for each connection of the broker, by number, until f fails. The list is not a snapshot:
// connections that open or close meanwhile may or may not be in it.
func EachConn(ctx context.Context, cl *client.Client, f func(*adminwire.Conn) error) error {
	var ask adminwire.ConnsList
	for {
		var page adminwire.ConnsReply
		if err := raw.Of(cl).Ask(ctx, protocol.OpConns, "", &ask, &page); err != nil {
			return err
		}
		for i := range page.Items {
			if err := f(&page.Items[i]); err != nil {
				return err
			}
			ask.After = max(ask.After, page.Items[i].ID)
		}
		if !page.More || len(page.Items) == 0 {
			return nil
		}
	}
}

// Kill is the command kill.
var Kill = cli.Command{
	Name:    "kill",
	Args:    "ID...",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Close client connections",
	Help: "Closes the connections with the IDs that millrace conns prints. Appended messages are acknowledged, the client is notified, " +
		"and it is disconnected after one second. Client libraries reconnect; to keep a client out, change or remove its " +
		"credentials (millrace user).\n" +
		"Each node has its own IDs, so give both commands the same single address. The exit code is 3 for an unknown ID. Kills are audited.",
	Prepare: `(sleep 5 | millrace nc) > nc.txt 2>&1 &
until ID=$(millrace conns -o csv | grep millrace-nc) && ID=${ID%%,*} && test -n "$ID"; do sleep 0.05; done`,
	Examples: "millrace kill $ID # an ID that millrace conns prints",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			var ids []uint64
			for _, text := range c.Args {
				id, err := strconv.ParseUint(text, 10, 64)
				if err != nil {
					return cli.Usagef("%q is not a connection ID: millrace conns lists them", text)
				}
				ids = append(ids, id)
			}
			ctx, cancel := c.Deadline(ctx)
			defer cancel()
			return withNode(ctx, c, func(cl *client.Client) error { return kill(ctx, c, cl, ids) })
		}
	},
}

// kill closes client connections by their IDs, and stops at the first that does not exist. It looks each one up first,
// to report its peer.
func kill(ctx context.Context, c *cli.Call, cl *client.Client, ids []uint64) error {
	for _, id := range ids {
		known := false
		ask := adminwire.ConnsList{After: id - 1}
		var page adminwire.ConnsReply
		if err := raw.Of(cl).Ask(ctx, protocol.OpConns, "", &ask, &page); err != nil {
			return err
		}
		if len(page.Items) > 0 {
			known = page.Items[0].ID == id
		}
		if !known {
			return cli.WithCode(cli.ExitNotFound, fmt.Errorf("there is no connection %d", id))
		}
		if err := raw.Of(cl).Ask(ctx, protocol.OpKill, "", &adminwire.Kill{ID: id}, nil); err != nil {
			return err
		}
		c.Notice("connection %d from %s was closed", id, page.Items[0].Peer)
		ended := struct {
			ID   uint64 `json:"id"`
			Peer string `json:"peer"`
		}{id, page.Items[0].Peer}
		if err := c.Object(ended, func(io.Writer) {}); err != nil {
			return err
		}
	}
	return nil
}
