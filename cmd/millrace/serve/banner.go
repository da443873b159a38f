package serve

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/config"
	report "github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/node/member"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// summary describes a broker that has started.
type summary struct {
	build    Build
	config   *config.Config
	options  serveOptions
	host     hostFacts
	broker   *broker.Broker
	addr     string
	http     string         // empty = nowhere
	api      string         // empty = nowhere
	member   *member.Member // nil = standalone
	recovery *recoveryNotes
}

// report announces that the broker has started, which took the given time. With the banner option it prints a summary
// for people; otherwise it logs each warning and one "ready" line.
func (s *summary) report(c *cli.Call, log *slog.Logger, took time.Duration) error {
	warnings := s.warnings()
	if s.options.banner {
		_, err := io.WriteString(c.Stderr, s.banner(warnings, took))
		return err
	}
	for _, w := range warnings {
		log.Warn(w)
	}
	topics, partitions := s.counts()
	dir := s.config.Storage.DataDir
	if s.config.Storage.InMemory > 0 {
		dir = ""
		log.Warn(report.InMemoryNotice, "bytes", s.config.Storage.InMemory)
	}
	log.Info("ready", "version", s.build.Version, "client", s.addr, "http", s.http, "api", s.api, "data_dir", dir,
		"file_system", s.host.fileSystem, "free_bytes", s.host.free, "topics", topics, "partitions", partitions,
		"clean", s.broker.WasClean(), "durability", s.config.Durability.String(), "open_files", s.host.openFiles,
		"gomaxprocs", runtime.GOMAXPROCS(0), "memory_limit", s.host.memoryLimit, "elapsed", took.String())
	return nil
}

func (s *summary) counts() (topics, partitions int) {
	for _, t := range s.broker.Topics() {
		topics++
		partitions += len(t.Partitions())
	}
	return topics, partitions
}

// durabilityText says what an acknowledgement of a level means.
var durabilityText = map[protocol.Level]string{
	protocol.LevelNone:    "no acknowledgement: messages can be lost",
	protocol.LevelWritten: "acknowledged when handed to the kernel: survives a broker crash, not a power cut",
	protocol.LevelDurable: "acknowledged after fsync: survives a power loss",
	protocol.LevelQuorum:  "acknowledged when synced to the disk; on a standalone broker the same as durable",
}

// banner returns the text that a broker prints on a terminal once it has started: its data directory, the result of
// recovery, its durability, addresses and limits, and the warnings. took is how long the start took. millrace dev also
// gets commands to try.
func (s *summary) banner(warnings []string, took time.Duration) string {
	var b strings.Builder
	fmt.Fprintf(&b, "millrace %s\n", s.build)
	line := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "  %-10s %s\n", name, cli.Printable(fmt.Sprintf(format, args...)))
	}
	topics, partitions := s.counts()
	line("data", "%s", strings.Join(s.dataFacts(cli.Plural(topics, "topic"), cli.Plural(partitions, "partition")), ", "))
	notes := s.recovery.end()
	switch {
	case len(notes) > 0: // the notes below say what recovery did
	case topics == 0:
		line("recovery", "nothing to recover")
	case s.broker.WasClean():
		line("recovery", "clean stop: nothing to do")
	default:
		line("recovery", "unclean stop: every partition is intact")
	}
	for i, note := range notes {
		name := ""
		if i == 0 {
			name = "recovery"
		}
		line(name, "%s", note)
	}
	if m := s.member; m != nil {
		line("cluster", "%016x, node %s of %d, peers connect to %s", m.ID(), m.Self(), len(m.Nodes()), m.Options.Peer)
		line("durability", "quorum: acknowledged when synced to the disks of a majority of replicas")
	} else if s.config.Storage.InMemory > 0 {
		line("durability", "%s: %s", s.config.Durability, report.InMemoryNotice)
	} else {
		line("durability", "%s: %s", s.config.Durability, durabilityText[s.config.Durability])
	}
	line("clients", "%s  %s", s.addr, securityText(s.config))
	if s.http != "" {
		line("http", "http://%s/  health, metrics, profiles", s.http)
	}
	if s.api != "" {
		line("api", "%s  HTTP API and console", apiURL(s.config, s.api))
	}
	memory := "none"
	if s.host.memoryLimit != memlimit.None {
		memory = cli.HumanSize(s.host.memoryLimit)
	}
	line("limits", "open files %d, GOMAXPROCS %d, memory limit %s", s.host.openFiles, runtime.GOMAXPROCS(0), memory)
	for _, w := range warnings {
		line("warning", "%s", w)
	}
	fmt.Fprintf(&b, "ready in %s\n", took.Round(time.Millisecond))
	if s.options.dev {
		b.WriteString(s.nextSteps())
	}
	return b.String()
}

// dataFacts returns the parts of the banner's line about the data: the directory or the amount of memory, and its file
// system and free space if these are known, followed by more.
func (s *summary) dataFacts(more ...string) []string {
	facts := []string{s.config.Storage.DataDir}
	if size := s.config.Storage.InMemory; size > 0 {
		facts[0] = cli.HumanSize(size) + " of memory"
	}
	if s.options.temporary {
		facts[0] += " (temporary: removed on exit)"
	}
	if s.host.fileSystem != "" {
		facts = append(facts, s.host.fileSystem)
	}
	if s.host.spaceErr == nil && s.host.total > 0 {
		facts = append(facts, cli.HumanSize(int64(s.host.free))+" free")
	}
	return append(facts, more...)
}

// nextSteps are commands to try.
func (s *summary) nextSteps() string {
	addr := ""
	if s.addr != client.DefaultAddr {
		addr = " -a " + s.addr
	}
	return fmt.Sprintf("\n"+
		"In another terminal:\n"+
		"  millrace produce%[1]s hello world\n"+
		"  millrace consume%[1]s hello --from start -n 1\n"+
		"Ctrl-C stops the broker.\n", addr)
}

// warnings lists the conditions at startup that the operator should know about, although the broker can run: too few
// file descriptors or too little memory, a file system that may lose data or is nearly full, and listeners that expose
// the broker to other machines.
func (s *summary) warnings() []string {
	list := s.config.Warnings()
	h := &s.host
	if h.openFilesErr != nil {
		list = append(list, fmt.Sprintf("cannot raise the open file limit: %v", h.openFilesErr))
	}
	if h.openFiles > 0 && h.openFiles < enoughFiles {
		list = append(list, fmt.Sprintf("the open file limit is %d; %d or more is recommended for many clients and partitions (ulimit -n)", h.openFiles, enoughFiles))
	}
	if want := s.config.Limits.Connections; roomForConnections(want, h.openFiles) < want {
		list = append(list, fmt.Sprintf("at most %d connections, not limits.connections = %d: the rest of the open file limit is reserved for storage (ulimit -n)",
			roomForConnections(want, h.openFiles), want))
	}
	if inflight := inflightBytes(s.config, h.memoryLimit); h.memoryLimit > 0 && inflight > h.memoryLimit {
		list = append(list, fmt.Sprintf("limits.inflight_bytes = %s exceeds the memory limit of %s: lower it, or give the broker more memory",
			cli.HumanSize(inflight), cli.HumanSize(h.memoryLimit)))
	}
	if size := s.config.Storage.InMemory; h.memoryLimit > 0 && size > h.memoryLimit {
		list = append(list, fmt.Sprintf("storage.in_memory = %s exceeds the memory limit of %s: the system may kill the broker before it is full",
			cli.HumanSize(size), cli.HumanSize(h.memoryLimit)))
	}
	switch h.fileSystem {
	case "tmpfs", "ramfs":
		list = append(list, h.fileSystem+" keeps the data in memory: a reboot loses all of it")
	case "nfs", "cifs", "smb", "fuse", "9p":
		list = append(list, "the durability of fsync on "+h.fileSystem+" depends on the file server; use a local disk")
	}
	switch {
	case h.spaceErr != nil:
		list = append(list, fmt.Sprintf("cannot determine the free space: %v", h.spaceErr))
	case h.total == 0:
		list = append(list, "the file system reports no size: no space is reserved for control records, and a full disk shows only when a write fails")
	case h.free < h.total/10:
		list = append(list, fmt.Sprintf("the disk has %s free of %s", cli.HumanSize(int64(h.free)), cli.HumanSize(int64(h.total))))
	}
	if open := exposure(s.config, s.addr); open != "" {
		list = append(list, open)
	}
	list = append(list, peerTLSWarnings(s.config)...)
	if host, _, err := net.SplitHostPort(s.http); err == nil && !net.ParseIP(host).IsLoopback() {
		list = append(list, "health and metrics can be read by other machines: anyone who reaches "+s.http+" sees names of topics and groups")
	}
	if s.api != "" && !config.Loopback(s.api) && !s.config.Security.TLSOn() {
		list = append(list, "the HTTP API at "+s.api+" is not encrypted: messages, passwords and tokens can be read on the network; set tls.cert and tls.key")
	}
	return list
}
