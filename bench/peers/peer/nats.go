package peer

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var natsServer = Maker{Name: "nats", Binary: "nats-server", Ask: []string{"nats-server", "--version"}, New: func() Peer { return &natsPeer{} },
	NewCluster: func() Cluster { return &natsCluster{} },
	Levels:     map[Level]string{Default: "written to the page cache, fsync every 2 min", Strongest: "on disk, one fsync per write (sync_interval always)"},
	Notes:      map[string]string{"F": "one schedule per subject, as the server requires"},
}

const natsAddr = "127.0.0.1:14222"

type natsPeer struct {
	connections
	servers  string   // addresses of a cluster, separated by commas; empty = natsAddr
	subjects []string // one for each stream; nil = only t
}

// subject returns the subject of a message, chosen as the hash of a distinct key would.
func (p *natsPeer) subject() string {
	if p.subjects == nil {
		return "t"
	}
	return p.subjects[rand.IntN(len(p.subjects))]
}

func natsSyncInterval(level Level) string {
	if level == Strongest {
		return "always"
	}
	return "2m" // the server's default
}

func (p *natsPeer) Start(level Level, dir string) (*Process, error) {
	file := filepath.Join(dir, "nats.conf")
	text := fmt.Sprintf("listen: %q\njetstream { store_dir: %q, sync_interval: %q, max_file_store: 40GB }\n", natsAddr, dir, natsSyncInterval(level))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return nil, err
	}
	proc, err := Launch(dir, nil, "nats-server", "-c", file)
	if err != nil {
		return nil, err
	}
	return proc, listening(natsAddr, 10*time.Second)
}

type natsCloser struct{ *nats.Conn }

func (c natsCloser) Close() error {
	c.Conn.Close()
	return nil
}

func (p *natsPeer) open(pending int, options ...nats.Option) (jetstream.JetStream, *nats.Conn, error) {
	if p.RoundTrip() > 0 {
		options = append(options, nats.SetCustomDialer(&p.DelayedLink))
	}
	conn, err := nats.Connect(cmp.Or(p.servers, natsAddr), options...)
	if err != nil {
		return nil, nil, err
	}
	p.keep(natsCloser{conn})
	js, err := jetstream.New(conn, jetstream.WithPublishAsyncMaxPending(pending), jetstream.WithDefaultTimeout(time.Minute))
	return js, conn, err
}

func (p *natsPeer) Prepare() error {
	js, _, err := p.open(1)
	if err != nil {
		return err
	}
	c := jetstream.StreamConfig{Name: "T", Subjects: []string{"t"}, Storage: jetstream.FileStorage}
	_, err = js.CreateStream(context.Background(), c)
	return err
}

func (p *natsPeer) Batch(int) (func([][]byte) error, error) {
	js, _, err := p.open(4096)
	return func(messages [][]byte) error {
		answers := make([]jetstream.PubAckFuture, len(messages))
		for i, m := range messages {
			var err error
			if answers[i], err = js.PublishAsync(p.subject(), m); err != nil {
				return err
			}
		}
		for _, a := range answers {
			select {
			case <-a.Ok():
			case err := <-a.Err():
				return err
			}
		}
		return nil
	}, err
}
