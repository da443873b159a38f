//go:build alerts

package deploy

import (
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// site is one installation with its Prometheus. Servers have their own addresses, and clients run at that of the bridge.
type site struct {
	t          *testing.T
	network    *network
	prometheus *prometheus
	addr       string   // of the bridge
	dir        string   // the working directory of every process, with the secrets
	clientEnv  []string // for the command line
	secured    bool

	nodes           []*service
	gateway, backup *service
}

func newSite(t *testing.T) *site {
	s := &site{t: t, network: newNetwork(t), dir: files(t, 0, 0o600, secrets)}
	s.addr = fmt.Sprintf("10.%d.0.1", s.network.number)
	s.prometheus = startPrometheus(t, s.addr+":9090")
	return s
}

// secure turns on TLS and authentication for the servers that are added later.
func (s *site) secure() {
	var names []string
	for host := 1; host < 10; host++ {
		names = append(names, fmt.Sprintf("IP:10.%d.0.%d", s.network.number, host))
	}
	s.sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout key -out cert -addext subjectAltName=" + strings.Join(names, ","))
	s.clientEnv = append(s.clientEnv, "MILLRACE_TLS_CA=cert", "MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=admin-password")
	s.secured = true
}

// shell returns a script's command. $M is the command line, $NODE the first node's host, and $DATA its directory.
func (s *site) shell(script string) *exec.Cmd {
	cmd := exec.Command("bash", "-ec", script)
	cmd.Dir = s.dir
	cmd.Env = append(slices.Clone(s.clientEnv), "M="+system.Binary(s.t), "PATH=/usr/bin:/usr/sbin")
	if len(s.nodes) > 0 {
		cmd.Env = append(cmd.Env, "NODE="+s.nodes[0].addr, "DATA="+s.nodes[0].data)
	}
	return cmd
}

// sh runs a script that must succeed.
func (s *site) sh(script string) string {
	s.t.Helper()
	p := system.Start(s.t, s.shell(script))
	require.Zero(s.t, p.Wait(s.t), "%s\n%s", script, &p.Stderr)
	return p.Stdout.String()
}

// spawn starts one command in the background.
func (s *site) spawn(command string) *system.Process {
	return system.Start(s.t, s.shell("exec "+command))
}

// feed starts a command and gives it ten lines a second.
func (s *site) feed(command string) *system.Process {
	cmd := s.shell("exec " + command)
	in, err := cmd.StdinPipe()
	require.NoError(s.t, err)
	s.every(100*time.Millisecond, func() { fmt.Fprintln(in, strings.Repeat("x", 200)) })
	return system.Start(s.t, cmd)
}

// repeat runs a script again and again, whether or not it succeeds.
func (s *site) repeat(pause time.Duration, script string) {
	template := s.shell(script)
	s.every(pause, func() {
		cmd := exec.CommandContext(s.t.Context(), template.Path, template.Args[1:]...)
		cmd.Dir, cmd.Env = template.Dir, template.Env
		_ = cmd.Run() // the alerts show its effect
	})
}

// every calls do until the test ends.
func (s *site) every(pause time.Duration, do func()) {
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		for s.t.Context().Err() == nil {
			do()
			time.Sleep(pause)
		}
	})
}

// service is a server with its own address, and a disk in memory.
type service struct {
	container
	site        *site
	job, target string    // in Prometheus
	probe       string    // the path that passes when it has started
	log         io.Writer // nil = it is collected
}

func (s *site) newService(job, port, probe string) *service {
	v := &service{site: s, job: job, probe: probe}
	v.name, v.data = job, s.t.TempDir()
	s.network.attach(&v.container)
	v.target = v.addr + ":" + port
	run(s.t, "mount", "-t", "tmpfs", "-o", "size=20G,mode=700", "tmpfs", v.data)
	s.t.Cleanup(func() {
		run(s.t, "umount", "--lazy", v.data)
		if s.t.Failed() && v.Process != nil {
			log := v.Stderr.String()
			s.t.Logf("%s:\n%s", v.target, log[max(0, len(log)-1500):])
		}
	})
	s.prometheus.discover(v.target, job)
	return v
}

func (v *service) addFlags(flags string) { v.command = append(v.command, strings.Fields(flags)...) }

func (v *service) launch() {
	cmd := exec.Command("nsenter", append([]string{"--net=/run/netns/" + v.netns}, v.command...)...)
	cmd.Dir, cmd.Env, cmd.Stderr = v.site.dir, v.env, v.log
	v.Process = system.Start(v.site.t, cmd)
}

func (v *service) await(path string) {
	system.Await(v.site.t, v.target+path, func() bool {
		require.False(v.site.t, v.Exited(), v.Stderr.String())
		return fetch("http://"+v.target+path) != ""
	})
}

func (v *service) start() {
	v.launch()
	v.await(v.probe)
}

func (v *service) restart() {
	v.Stop(v.site.t)
	v.start()
}

// vanish kills a server and takes it out of service discovery.
func (v *service) vanish() {
	v.site.prometheus.discover(v.target, "")
	v.Kill()
}

// awaitScrape waits for a scrape that begins after the call.
func (v *service) awaitScrape() {
	expression := fmt.Sprintf(`timestamp(up{instance=%q}) > %.3f and up == 1`, v.target, float64(time.Now().UnixMilli())/1000)
	system.Await(v.site.t, "a scrape of "+v.target, func() bool { return len(v.site.prometheus.query(expression, "job")) > 0 })
}

// inject makes system calls of a server fail or wait. effect is in the syntax of strace.
func (v *service) inject(calls, effect string) {
	tracer := v.site.spawn("strace -f -o /dev/null -e trace=" + calls + " -e inject=" + calls + ":" + effect + " -p " + strconv.Itoa(v.Cmd.Process.Pid))
	system.Await(v.site.t, "strace", func() bool { return strings.Contains(tracer.Stderr.String(), "attached") })
}

// fillDisk leaves a server no free space.
func (v *service) fillDisk() {
	v.site.sh(fmt.Sprintf("cd '%s'; mount -o remount,size=$(($(df -k --output=used . | tail -1) + 8192))k $PWD; ! cat /dev/zero > filler", v.data))
}

// addNodes starts a standalone broker or a cluster.
func (s *site) addNodes(count int, flags string) {
	var peers, clients []string
	for range count {
		n := s.newService("millrace", "7655", "/syncz")
		s.nodes = append(s.nodes, n)
		peers, clients = append(peers, n.addr+":7656"), append(clients, n.addr)
	}
	s.clientEnv = append(s.clientEnv, "MILLRACE_ADDR="+strings.Join(clients, ","))
	s.sh("touch millrace.conf")
	for _, n := range s.nodes {
		n.command = []string{system.Binary(s.t), "server", "--data-dir", n.data}
		n.addFlags("--config millrace.conf --storage.reserve_bytes 16MiB --listen.insecure on --http :7655 --api :7680 --listen " + n.addr + ":7654 " + flags)
		if s.secured {
			n.addFlags("--auth on --tls.cert cert --tls.key key --cluster.tls_ca cert --cluster.admin_password_file admin-password")
			n.addFlags("--cluster.tls_names " + n.addr) // the nodes share one certificate
		}
		if count > 1 {
			n.addFlags("--cluster.bootstrap on --cluster.secret_file cluster-secret --peer " + n.addr + ":7656 --join " + strings.Join(peers, ","))
		}
		n.launch()
	}
	for _, n := range s.nodes {
		n.await(n.probe)
	}
}

// addGateway starts a gateway, whose host scripts have in $GATEWAY.
func (s *site) addGateway(flags string) {
	s.gateway = s.newService("millrace-gateway", "7657", "/readyz")
	s.gateway.command, s.gateway.env = []string{system.Gateway(s.t)}, s.clientEnv
	s.gateway.addFlags("--insecure --http :7657 --kafka :9092 " + flags)
	s.gateway.start()
	s.clientEnv = append(s.clientEnv, "GATEWAY="+s.gateway.addr)
}

// addBackup starts a continuous backup, whose directory scripts have in $STORE.
func (s *site) addBackup(flags string) {
	s.backup = s.newService("millrace-backup", "7658", "/metrics")
	s.backup.command, s.backup.env = []string{system.Binary(s.t), "cluster", "backup"}, s.clientEnv
	if len(s.nodes) == 1 {
		s.backup.command = []string{system.Binary(s.t), "backup", s.nodes[0].data}
	}
	s.backup.addFlags("--http :7658 --follow " + s.backup.data + " " + flags)
	s.backup.start()
	s.clientEnv = append(s.clientEnv, "STORE="+s.backup.data)
}

func (s *site) services() []*service {
	all := append(slices.Clone(s.nodes), s.gateway, s.backup)
	return slices.DeleteFunc(all, func(v *service) bool { return v == nil })
}
