package serve

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	maxDevNodes = 9
	devPortStep = 10                    // between the ports of consecutive nodes
	devPoll     = 10 * time.Millisecond // polling interval for a starting node
)

// devCluster is the processes of dev --nodes.
type devCluster struct {
	call  *cli.Call
	build Build
	cfg   *config.Config
	nodes []*devNode
	exits chan *devNode

	secretFile string // made for the nodes; empty if they need none or the configuration has one

	printing sync.Mutex // held while a line is written to stderr
}

// devNode is one of the processes.
type devNode struct {
	number int // from 1
	dir    string
	cmd    *exec.Cmd
	ports  ports
	done   chan struct{} // closed when it has exited
}

// serveNodes runs dev --nodes: it starts count broker processes as a cluster, and waits until a signal arrives or all
// of them have exited. If authentication is on and the nodes have no credentials for each other, it makes a shared
// secret. When a node exits, it prints the command that starts it again. SIGHUP is passed on to the nodes.
func serveNodes(ctx context.Context, c *cli.Call, cfg *config.Config, count int, o serveOptions) (err error) {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	if err := CheckPortFile(o.portFile); err != nil {
		return err
	}
	dirs, err := initDevCluster(c, cfg, count)
	if err != nil {
		return fmt.Errorf("data directory %s: %w", cfg.Storage.DataDir, err)
	}
	d := &devCluster{call: c, build: o.build, cfg: cfg, exits: make(chan *devNode, count)}
	if cfg.Security.AuthOn() && cfg.Cluster.SecretFile == "off" && cfg.Cluster.TLSCA == "off" {
		d.secretFile = filepath.Join(cfg.Storage.DataDir, "secret")
		if err := os.WriteFile(d.secretFile, []byte(rand.Text()), 0o600); err != nil {
			return fmt.Errorf("secret of the nodes: %w", err)
		}
	}
	// Start the nodes, and announce them.
	defer func() { err = errors.Join(err, d.stop(signals)) }()
	for _, dir := range dirs {
		if err := d.start(ctx, dir); err != nil {
			return err
		}
	}
	if err := applyDevDefinitions(ctx, c, cfg, o.definitions, d.nodes[0].ports.Client); err != nil {
		return err
	}
	if !c.Quiet {
		d.print(d.banner(o.temporary))
	}
	if o.portFile != "" {
		var all nodePorts
		for _, n := range d.nodes {
			all.Nodes = append(all.Nodes, n.ports)
		}
		if err := WritePortFile(o.portFile, all); err != nil {
			return fmt.Errorf("port file: %w", err)
		}
		defer func() { err = errors.Join(err, os.Remove(o.portFile)) }()
	}
	// Wait for the end.
	for running := count; running > 0; {
		select {
		case n := <-d.exits:
			running--
			d.print(fmt.Sprintf("node %d has exited (%s). To start it again:\n  millrace %s\n", n.number, n.cmd.ProcessState, shellWords(d.arguments(n.dir, n.ports))))
		case s := <-signals:
			if s != syscall.SIGHUP {
				return nil
			}
			d.signal(s)
		case <-ctx.Done():
			// A signal that has ended ctx also arrives on the channel. Take it from there, so that stop does not
			// mistake it for a second signal.
			if context.Cause(ctx) != ctx.Err() {
				select {
				case <-signals:
				case <-time.After(signalDeliveryWait):
				}
			}
			return nil
		}
	}
	return errors.New("all nodes have exited")
}

// initDevCluster returns the data directories of the nodes, and initializes them as a new cluster unless they already
// are one. It refuses a directory that holds a standalone broker or a cluster of another size.
func initDevCluster(c *cli.Call, cfg *config.Config, count int) (dirs []string, err error) {
	root := cfg.Storage.DataDir
	dirOf := func(i int) string { return filepath.Join(root, "node"+strconv.Itoa(i+1)) }
	existing := 0
	for ; existing < maxDevNodes; existing++ {
		if _, err := os.Stat(filepath.Join(dirOf(existing), "CLUSTER")); err != nil {
			break
		}
	}
	if existing != 0 && existing != count {
		return nil, cli.Usagef("it holds a cluster of %s; use --nodes %d or another directory", cli.Plural(existing, "node"), existing)
	}
	if _, err := os.Stat(filepath.Join(root, "NODE")); err == nil {
		return nil, cli.Usagef("it is the directory of one broker; --nodes needs another one")
	}
	var disks []vfs.FS
	for i := range count {
		dirs = append(dirs, dirOf(i))
		disk, failed := vfs.OS(dirOf(i))
		if failed != nil {
			return nil, failed
		}
		defer func() { err = errors.Join(err, disk.Close()) }()
		disks = append(disks, disk)
	}
	if existing != 0 {
		return dirs, nil
	}
	// The cluster gets the users of its first directory.
	if err := createDevAdmin(c, cfg, disks[0]); err != nil {
		return nil, err
	}
	return dirs, cluster.Found(disks...)
}

// createDevAdmin creates the user admin on a disk, if cluster.admin_password_file is set.
func createDevAdmin(c *cli.Call, cfg *config.Config, disk vfs.FS) error {
	if cfg.Cluster.AdminPasswordFile == "off" {
		return nil
	}
	lock, err := disk.Lock("LOCK", "millrace dev")
	if err != nil {
		return err
	}
	options := broker.Options{FS: disk, Now: func() int64 { return c.Now().UnixNano() }, Log: slog.New(slog.DiscardHandler)}
	return errors.Join(createFirstAdmin(cfg, &options), lock.Close())
}

// addresses returns where the next node listens: the first node's addresses, with devPortStep added to the ports for
// each earlier node. Unless they are configured, the health and peer ports are 1 and 2 above the client port. Port 0 in
// listen.client, which means any free port, makes the other default ports 0 too.
func (d *devCluster) addresses() ports {
	listen, step := d.cfg.Listen, len(d.nodes)*devPortStep
	shift := func(addr string, by int) string {
		host, port, err := net.SplitHostPort(addr)
		if n, _ := strconv.Atoi(port); err == nil && n != 0 {
			return net.JoinHostPort(host, strconv.Itoa(n+by))
		}
		// The address is "off" or asks for any free port, so it stays as it is.
		return addr
	}
	_, port, _ := net.SplitHostPort(listen.Client) // checked by config.Load
	local := net.JoinHostPort("127.0.0.1", port)
	if d.cfg.Origin("listen.http").Source == config.SourceDefault {
		listen.HTTP = shift(local, 1)
	}
	if listen.Peer == "off" {
		listen.Peer = shift(local, 2)
	}
	if d.cfg.Origin("listen.api").Source == config.SourceDefault {
		listen.API = devAPIAddr
		if port == "0" {
			listen.API = local
		}
	}
	return ports{Client: shift(listen.Client, step), API: shift(listen.API, step), HTTP: shift(listen.HTTP, step), Peer: shift(listen.Peer, step)}
}

// arguments returns the command line of a node: every key that was set, the node's own addresses, and the other nodes
// as its seeds.
func (d *devCluster) arguments(dir string, at ports) []string {
	values := map[string]string{}
	for _, k := range config.Keys() {
		if d.cfg.Origin(k.Name).Source != config.SourceDefault {
			values[k.Name] = d.cfg.Text(k.Name)
		}
	}
	if d.secretFile != "" {
		values["cluster.secret_file"] = d.secretFile
	}
	var seeds []string
	for _, n := range d.nodes {
		if n.dir != dir {
			seeds = append(seeds, n.ports.Peer)
		}
	}
	if len(seeds) > 0 {
		values["cluster.join"] = strings.Join(seeds, ",")
	}
	values["storage.data_dir"], values["listen.client"], values["listen.peer"] = dir, at.Client, at.Peer
	values["listen.http"], values["listen.api"] = cmp.Or(at.HTTP, "off"), cmp.Or(at.API, "off")
	args := []string{"server"}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		args = append(args, "--"+key+"="+values[key])
	}
	return args
}

// start starts the process of the next node, and waits until its port file shows that it serves.
func (d *devCluster) start(ctx context.Context, dir string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	portFile := dir + ".json"
	if err := CheckPortFile(portFile); err != nil {
		return err
	}
	args := append(d.arguments(dir, d.addresses()), "--port-file", portFile)
	// The node writes to a pipe and would not choose text, but a person reads its log.
	if d.cfg.Origin("log.format").Source == config.SourceDefault {
		args = append(args, "--log.format=text")
	}
	n := &devNode{number: len(d.nodes) + 1, dir: dir, cmd: exec.Command(program, args...), done: make(chan struct{})}
	// Remove NOTIFY_SOCKET, because only dev itself talks to the service manager.
	n.cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "NOTIFY_SOCKET=") })
	n.cmd.SysProcAttr = childAttributes()
	log, err := n.cmd.StderrPipe()
	if err == nil {
		err = n.cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("node %d: %w", n.number, err)
	}
	d.nodes = append(d.nodes, n)
	go d.copyLog(n, log)
	for {
		if text, err := os.ReadFile(portFile); err == nil {
			return json.Unmarshal(text, &n.ports)
		}
		select {
		case <-n.done:
			return fmt.Errorf("node %d did not start (%s)", n.number, n.cmd.ProcessState)
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(devPoll):
		}
	}
}

// copyLog copies a node's log to stderr, with the node's number before each line unless the log is JSON. When the log
// ends, it waits for the process and reports the exit on n.done and d.exits.
func (d *devCluster) copyLog(n *devNode, log io.Reader) {
	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			break
		}
		if d.cfg.Log.Format != "json" {
			line = fmt.Sprintf("node %d  %s", n.number, line)
		}
		d.print(line)
	}
	_ = n.cmd.Wait() // ProcessState has the result
	close(n.done)
	d.exits <- n
}

func (d *devCluster) print(text string) {
	d.printing.Lock()
	defer d.printing.Unlock()
	fmt.Fprint(d.call.Stderr, text)
}

func (d *devCluster) signal(s os.Signal) {
	for _, n := range d.nodes {
		_ = n.cmd.Process.Signal(s) // it may have exited
	}
}

// stop sends SIGTERM to the nodes and waits for them; a further signal kills them. It returns an error for each node
// that exits with a failure during the stop, but not for those that had ended before.
func (d *devCluster) stop(signals <-chan os.Signal) (err error) {
	running := slices.DeleteFunc(slices.Clone(d.nodes), func(n *devNode) bool {
		select {
		case <-n.done:
			return true
		default:
			return false
		}
	})
	d.signal(syscall.SIGTERM)
	for _, n := range running {
		_ = platform.Resume(n.cmd.Process) // it may have been suspended to try a failover, or have exited
	}
	for _, n := range running {
		select {
		case <-n.done:
		case <-signals:
			d.signal(os.Kill)
			<-n.done
		}
		if state := n.cmd.ProcessState; state.Exited() && !state.Success() {
			err = errors.Join(err, fmt.Errorf("node %d: %s", n.number, state))
		}
	}
	return err
}

// banner returns the text that dev --nodes prints once all nodes serve: each node's process ID and addresses, and
// commands that demonstrate a failover. temporary says that the data is removed on exit.
func (d *devCluster) banner(temporary bool) string {
	var b strings.Builder
	fmt.Fprintf(&b, "millrace %s, a cluster of %s\n  data    %s", d.build, cli.Plural(len(d.nodes), "node"), cli.Printable(d.cfg.Storage.DataDir))
	if temporary {
		b.WriteString(" (temporary: removed on exit)")
	}
	var addrs []string
	for _, n := range d.nodes {
		fmt.Fprintf(&b, "\n  node %d  pid %d, clients %s, peers %s", n.number, n.ports.PID, n.ports.Client, n.ports.Peer)
		if n.ports.HTTP != "" {
			fmt.Fprintf(&b, ", health http://%s/", n.ports.HTTP)
		}
		if n.ports.API != "" {
			fmt.Fprintf(&b, ", api %s", apiURL(d.cfg, n.ports.API))
		}
		addrs = append(addrs, n.ports.Client)
	}
	fmt.Fprintf(&b, "\n\nIn another terminal:\n"+
		"  export MILLRACE_ADDR=%s\n"+
		"  millrace produce hello world\n"+
		"  millrace cluster status hello\n"+
		"  kill -9 %d\n"+
		"  millrace consume hello --from start -n 1\n"+
		"Ctrl-C stops all nodes.\n", strings.Join(addrs, ","), d.nodes[0].ports.PID)
	return b.String()
}

// shellWords joins arguments, quoting those that a shell would change.
func shellWords(args []string) string {
	for i, arg := range args {
		args[i] = display.ShellWord(arg)
	}
	return strings.Join(args, " ")
}
