package peer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

// Cluster is three nodes of a broker with a log of three replicas. It flushes a message on two before it
// acknowledges it, and its clients know all three addresses.
type Cluster interface {
	// Start starts the nodes and creates the log. Stop is needed also after an error.
	Start(dir string) error
	Stop()
	Nodes() *Nodes
	// Leader returns the node that leads the log, or an error unless all replicas are in sync.
	Leader() (int, error)
	// Transfer moves the leadership to another node.
	Transfer() error
	// Sender connects a producer. send returns when one message is stored once, and retries over a failover.
	Sender() (send func([]byte) error, err error)
}

// Nodes is the processes of a cluster.
type Nodes struct {
	dirs      []string
	commands  [][]string
	Processes []*Process
}

// prepare makes a directory for each node, and returns two free addresses for each.
func (n *Nodes) prepare(dir string, size int) (clients, peers []string, err error) {
	addrs, err := FreeAddrs(2 * size)
	if err != nil {
		return nil, nil, err
	}
	n.dirs, n.commands, n.Processes = make([]string, size), make([][]string, size), make([]*Process, size)
	for i := range size {
		n.dirs[i] = filepath.Join(dir, "node"+strconv.Itoa(i))
		err = errors.Join(err, os.MkdirAll(n.dirs[i], 0o700))
	}
	return addrs[:size], addrs[size:], err
}

// lastOutput returns the end of each node's log, which is removed with its data.
func (n *Nodes) lastOutput() (text string) {
	for i, p := range n.Processes {
		if p != nil {
			log, _ := os.ReadFile(p.log) // only for an error message
			text += fmt.Sprintf("\nnode %d: %s", i, log[max(0, len(log)-2000):])
		}
	}
	return text
}

// Start starts a node, or starts it again.
func (n *Nodes) Start(i int) (err error) {
	if n.Processes[i] != nil {
		n.Processes[i].Stop()
	}
	n.Processes[i], err = Launch(n.dirs[i], n.commands[i][0], n.commands[i][1:]...)
	return err
}

// Signal sends a signal to a node.
func (n *Nodes) Signal(i int, s syscall.Signal) error { return syscall.Kill(n.Processes[i].PID(), s) }

func (n *Nodes) stop() {
	for _, p := range n.Processes {
		if p != nil {
			p.Stop()
		}
	}
}

// AwaitLeader waits until all replicas are in sync, and returns the leader.
func AwaitLeader(c Cluster) (leader int, err error) {
	err = retry(func() error {
		leader, err = c.Leader()
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("%w%s", err, c.Nodes().lastOutput())
	}
	return leader, nil
}

// retry calls f until it succeeds, for at most a minute.
func retry(f func() error) error {
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		if err := f(); err == nil {
			return nil
		} else if time.Now().After(end) {
			return fmt.Errorf("after a minute: %w", err)
		}
	}
}
