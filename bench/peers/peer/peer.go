// Package peer drives each broker as its users do: as its own process on loopback with fresh data, through its official
// Go client where there is one.
package peer

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// Level is what an acknowledgement to a publisher means.
type Level string

// The levels. Levels says in words what each of them is for a broker.
const (
	Default   Level = "default"   // the broker's default; for millrace it is written here, to compare like with like
	Strongest Level = "strongest" // on the disk before the response, as far as the broker can
)

// Peer is a broker under test. Each run uses a new one. The interfaces below describe its optional capabilities.
//
// Ownership: one goroutine calls Prepare and the methods that return functions; each returned function belongs to
// one goroutine.
type Peer interface {
	// Start launches the broker over dir. The process is returned with an error, too, if there is one.
	Start(level Level, dir string) (*Process, error)
	Prepare() error
	Close()
}

// Batcher publishes batches, the next one after the response to the last.
type Batcher interface {
	// Batch connects a producer. publish returns when every message of the batch is answered.
	Batch(id int) (publish func([][]byte) error, err error)
}

// Pipeliner publishes single messages without waiting.
type Pipeliner interface {
	// Pipeline connects a producer with default options. send gives it the messages one by one, and flush waits for all
	// responses. acked, unless it is nil, is called with each message that is acknowledged.
	Pipeline(id int, acked func([]byte)) (send func([][]byte) error, flush func() error, err error)
}

// Partitioned can spread a log over partitions.
type Partitioned interface {
	// SetPartitions is called before Start. With more than one, every single message gets its own key.
	SetPartitions(n int)
}

// Flusher has a client that takes single messages and batches them itself.
type Flusher interface {
	// Async connects a producer with default options. publish gives it the messages one by one and flushes.
	Async(id int) (publish func([][]byte) error, err error)
	// Send connects a producer with default options. publish waits for the response to each message.
	Send(id int) (publish func([][]byte) error, err error)
}

// Handler runs a function for each message of a queue, the way its client does by default.
type Handler interface {
	// Handle runs the clients until ctx ends, and returns once the acks of all messages passed to see are confirmed.
	Handle(ctx context.Context, clients int, see func([]byte)) error
}

// Linked is a peer whose clients connect over the network.
type Linked interface {
	// SetRoundTrip is called before Start. It delays each direction of every client's connection by half of d.
	SetRoundTrip(d time.Duration)
}

// Maker describes and constructs a peer.
type Maker struct {
	Name       string
	New        func() Peer
	NewCluster func() Cluster    // nil if it is not measured with three nodes
	Binary     string            // the peer is skipped if this program is missing
	Ask        []string          // command that prints the version; nil = none
	Levels     map[Level]string  // what a response means
	Notes      map[string]string // by item: how this broker is driven differently
}

// All are the peers, in the order of reports.
var All = []Maker{millrace, natsServer, redisStreams}

// Missing reports whether a program that a peer needs is not there.
func (m *Maker) Missing() bool {
	_, err := exec.LookPath(Program(m.Binary))
	return m.Binary != "" && err != nil
}

// Version returns the broker's name with the first version number that its program prints, and any commit after it;
// "" if it prints none.
func (m *Maker) Version() string {
	if m.Ask == nil {
		return ""
	}
	text, err := exec.Command(Program(m.Ask[0]), m.Ask[1:]...).Output()
	number := versionNumber.Find(text)
	if err != nil || number == nil {
		return ""
	}
	name, _, _ := strings.Cut(m.Name, " ")
	return name + " " + strings.Replace(string(number), "(", "at ", 1)
}

var versionNumber = regexp.MustCompile(`\d+(\.\d+)+(-\w+)?( \([0-9a-f]{12})?`)

// Program finds a broker's binary: in the directory PEERS_BIN, beside this program, else on PATH.
func Program(name string) string {
	dirs := filepath.SplitList(os.Getenv("PEERS_BIN"))
	if self, err := os.Executable(); err == nil {
		dirs = append(dirs, filepath.Dir(self))
	}
	for _, dir := range dirs {
		own, err := filepath.Abs(filepath.Join(dir, name)) // brokers run in another directory
		if err != nil || filepath.IsAbs(name) {
			continue
		}
		if _, err := os.Stat(own); err == nil {
			return own
		}
	}
	return name
}
