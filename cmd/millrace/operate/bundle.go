package operate

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// The code in bundle*.go implements debug bundle, which collects what a bug report needs in one file.

// Bundle is the command debug bundle.
func Bundle(version string) cli.Command {
	return cli.Command{
		Name:    "debug bundle",
		Args:    "[FILE]",
		MaxArgs: 1,
		Summary: "Collect diagnostics for a bug report into a zip file",
		Help: "# Contents\n" +
			"Collects versions; the configuration, in which secrets are only file names; two samples of all metrics, " +
			"--interval apart; connections; health; the last 1,000 log lines; goroutine, heap and CPU profiles; for a local " +
			"broker, the names and sizes of its data files; and kernel, limits and memory.\n" +
			"The file holds no messages, keys or passwords. It does hold the names of topics, groups, users and programs, " +
			"and client addresses, so review it before sharing it.\n" +
			"# Collecting\n" +
			"Parts that cannot be collected are listed on stderr and in errors.txt. The rest is written even if no broker " +
			"answers; --data-dir then locates its data. Profiles are served only on loopback, so run this on the broker's " +
			"host. FILE must not exist, and is readable only by its owner. The default is millrace-debug-TIME.zip in the " +
			"current directory.",
		Examples: "millrace debug bundle b.zip --interval 1s --cpu 1s   # two samples, a second apart\n",
		Setup: func(fs *flag.FlagSet) cli.RunFunc {
			var o options
			fs.StringVar(&o.http, "http", "", "`ADDR` of the broker's HTTP listener; by default taken from its configuration")
			fs.StringVar(&o.dir, "data-dir", "", "data directory `DIR` on this machine; by default taken from the broker's configuration")
			interval := fs.String("interval", "10s", "`DURATION` between the two samples, up to 10m")
			cpu := fs.String("cpu", "5s", "`DURATION` of the CPU profile, rounded up to seconds, up to 60s; 0s = none")
			return func(ctx context.Context, c *cli.Call) (err error) {
				if o.interval, err = within(*interval, "--interval", 10*time.Minute); err != nil {
					return err
				}
				if o.cpu, err = within(*cpu, "--cpu", time.Minute); err != nil {
					return err
				}
				if o.dir, err = serve.ResolveDataDir(c, o.dir); err != nil {
					return err
				}
				o.version = version
				if len(c.Args) > 0 {
					o.file = c.Args[0]
				}
				return runBundle(ctx, c, o)
			}
		},
	}
}

// within parses a duration with an upper limit.
func within(text, name string, most time.Duration) (time.Duration, error) {
	d, err := parse.Duration(text)
	if err != nil {
		return 0, cli.Usagef("%s: %v", name, err)
	}
	if d < 0 || d > most {
		return 0, cli.Usagef("%s %s: up to %s", name, text, most)
	}
	return d, nil
}

type options struct {
	file, http, dir, version string
	interval, cpu            time.Duration
}

// bundle is a file that is being written.
type bundle struct {
	c       *cli.Call
	o       options
	zip     *zip.Writer
	names   []string
	missing []string // parts that could not be collected, with reasons
	fatal   error    // of the file
}

// runBundle writes the debug bundle to a new file that only its owner can read, and prints its name. Parts that cannot be
// collected do not fail the command. If the file cannot be written, or the user interrupts, it is removed.
func runBundle(ctx context.Context, c *cli.Call, o options) (err error) {
	if o.file == "" {
		o.file = "millrace-debug-" + c.Now().UTC().Format("20060102T150405Z") + ".zip"
	}
	f, err := os.OpenFile(o.file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	b := &bundle{c: c, o: o, zip: zip.NewWriter(f)}
	b.gather(ctx)
	err = errors.Join(b.fatal, b.zip.Close(), f.Sync(), f.Close(), ctx.Err())
	if err != nil {
		return errors.Join(err, os.Remove(o.file))
	}
	facts := map[string]any{"file": o.file, "parts": b.names, "missing": append([]string{}, b.missing...)}
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s: %s\n", o.file, cli.Plural(len(b.names), "part"))
	})
}

// add writes content into the zip file under name. A failure is kept in b.fatal, which run reports, and later parts are
// then skipped.
func (b *bundle) add(name string, content []byte) {
	if b.fatal != nil {
		return
	}
	w, err := b.zip.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: b.c.Now()})
	if err == nil {
		_, err = w.Write(content)
	}
	if err != nil {
		b.fatal = fmt.Errorf("%s: %w", b.o.file, err)
		return
	}
	b.names = append(b.names, name)
}

// lacks records that a part could not be collected.
func (b *bundle) lacks(name string, err error) {
	line := fmt.Sprintf("%s: %v", name, err)
	b.missing = append(b.missing, line)
	b.c.Notice("without %s", cli.Printable(line))
}

// put writes a value as JSON, or notes why there is none.
func (b *bundle) put(name string, v any, err error) {
	if err == nil {
		var text []byte
		if text, err = json.MarshalIndent(v, "", "  "); err == nil {
			b.add(name, append(text, '\n'))
			return
		}
	}
	b.lacks(name, err)
}

// gather collects all parts of the bundle. It takes two samples of the statistics, --interval apart, and collects the
// profiles between them. A bundle is most needed when the broker is in trouble, so gather continues after failures,
// even without a connection, and lists them in errors.txt.
func (b *bundle) gather(ctx context.Context) {
	cl, err := verb.Open(ctx, b.c)
	if err != nil {
		b.lacks("the broker's reports", err)
		cl = nil
	}
	about := map[string]any{"time": b.c.Now().UTC().Format(time.RFC3339), "addr": b.c.Addr, "program": b.o.version}
	if cl != nil {
		b.askBroker(ctx, cl, about)
	}
	b.put("about.json", about, nil)
	b.sample(ctx, cl, 1)
	began := b.c.Now()
	b.profile(ctx)
	_ = concurrent.Sleep(ctx, b.o.interval-b.c.Now().Sub(began)) // cancellation only shortens the wait
	b.sample(ctx, cl, 2)
	if cl != nil {
		lines, err := LogLines(ctx, cl)
		b.putLines("log.txt", lines, err)
		if err := cl.Close(); err != nil {
			b.lacks("a clean close of the connection", err)
		}
	}
	b.host()
	b.data()
	if len(b.missing) > 0 {
		b.putLines("errors.txt", b.missing, nil)
	}
}

// askBroker adds the broker's version to about, and its configuration and connections to the bundle. From the
// configuration it also learns the HTTP address and, for a local broker, the data directory, unless flags gave them.
func (b *bundle) askBroker(ctx context.Context, cl *client.Client, about map[string]any) {
	if hello, err := cl.Broker(ctx); err != nil {
		b.lacks("the broker's version", err)
	} else {
		about["broker"], about["broker_version"], about["node_id"] = hello.Server, hello.ServerVersion, fmt.Sprintf("%016x", hello.NodeID)
	}
	var cfg adminwire.ConfigReply
	err := raw.Of(cl).Ask(ctx, protocol.OpConfig, "", &adminwire.Config{}, &cfg)
	onThisMachine := b.c.UsesAdminSocket() || config.Loopback(b.c.Addr)
	var keys []map[string]string
	for _, k := range cfg.Keys {
		keys = append(keys, map[string]string{"key": k.Name, "value": masked(k.Name, k.Value), "origin": k.Origin})
		switch {
		case k.Name == "listen.http" && b.o.http == "":
			b.o.http = k.Value
		case k.Name == "storage.data_dir" && b.o.dir == "" && onThisMachine:
			b.o.dir = k.Value
		}
	}
	b.put("config.json", keys, err)
	conns := []adminwire.Conn{}
	err = EachConn(ctx, cl, func(k *adminwire.Conn) error {
		conns = append(conns, *k)
		return nil
	})
	b.put("conns.json", conns, err)
}

// sample saves sample number n of the broker's statistics and of its metrics. cl is nil if the broker could not be
// reached, and then only the metrics are requested, over HTTP.
func (b *bundle) sample(ctx context.Context, cl *client.Client, n int) {
	at := b.c.Now().UTC().Format(time.RFC3339Nano)
	if cl != nil {
		stats, err := cl.Stats(ctx)
		b.put(fmt.Sprintf("stats-%d.json", n), map[string]any{"time": at, "stats": numbers(&stats)}, err)
	}
	b.get(ctx, fmt.Sprintf("metrics-%d.txt", n), "/metrics?detail=topic", time.Minute)
}

func numbers(s *protocol.Stats) map[string]uint64 {
	m := make(map[string]uint64, len(s.Items))
	for _, it := range s.Items {
		m[it.Name] = it.Value
	}
	return m
}

// putLines writes lines as a text file or, if err is set, records that the part could not be collected.
func (b *bundle) putLines(name string, lines []string, err error) {
	if err != nil {
		b.lacks(name, err)
		return
	}
	var text bytes.Buffer
	for _, line := range lines {
		text.WriteString(line + "\n")
	}
	b.add(name, text.Bytes())
}
