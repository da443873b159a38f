package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// Limits of the parts.
const (
	maxPart    = 64 << 20 // bytes of a response over HTTP
	maxEntries = 100_000  // of the data directory
	maxFact    = 64 << 10 // bytes of a kernel pseudo-file
)

// masked hides a value that could be a secret. No current key holds one: keys only name the files that do.
func masked(key, value string) string {
	lower := strings.ToLower(key)
	for _, word := range []string{"password", "secret", "token", "credential"} {
		if strings.Contains(lower, word) && !strings.HasSuffix(lower, "_file") && !strings.HasSuffix(lower, "_dir") {
			return "(masked)"
		}
	}
	return value
}

// profile collects the pprof profiles and the health report.
func (b *bundle) profile(ctx context.Context) {
	b.get(ctx, "health.json", "/healthz", time.Minute)
	b.get(ctx, "varz.json", "/varz", time.Minute)
	b.get(ctx, "goroutines.txt", "/debug/pprof/goroutine?debug=2", time.Minute)
	b.get(ctx, "heap.pprof", "/debug/pprof/heap", time.Minute)
	if b.o.cpu > 0 {
		b.get(ctx, "cpu.pprof", fmt.Sprintf("/debug/pprof/profile?seconds=%g", b.o.cpu.Seconds()), b.o.cpu+time.Minute)
	}
}

var errNoHTTP = errors.New("the HTTP address is unknown; specify it with --http")

// httpAddr returns the address at which this machine reaches the broker's HTTP listener. A listener on all interfaces
// is reached through loopback. Port 0 is an error, since the configuration does not show which port was chosen.
func (b *bundle) httpAddr() (string, error) {
	host, port, err := net.SplitHostPort(b.o.http)
	if err != nil || port == "0" {
		return "", errNoHTTP
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port), nil
}

// get saves a response of the HTTP listener, even one that reports an unhealthy broker.
func (b *bundle) get(ctx context.Context, name, path string, most time.Duration) {
	content, err := b.ask(ctx, path, most)
	if err != nil {
		b.lacks(name, err)
		return
	}
	b.add(name, content)
}

// ask fetches a path from the broker's HTTP listener, within the time most. Status 503 counts as an answer, because an
// unhealthy broker explains itself with it.
func (b *bundle) ask(ctx context.Context, path string, most time.Duration) ([]byte, error) {
	addr, err := b.httpAddr()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+path, nil)
	if err != nil {
		return nil, err
	}
	answer, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: netutil.Dialer{}.DialContext}}).Do(r)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(answer.Body, maxPart))
	err = errors.Join(err, answer.Body.Close())
	if err == nil && answer.StatusCode != http.StatusOK && answer.StatusCode != http.StatusServiceUnavailable {
		err = fmt.Errorf("HTTP %s: %.200s", answer.Status, strings.TrimSpace(string(content)))
	}
	return content, err
}

// facts are the kernel's files about the machine, a process and this program's cgroup.
var facts = []string{"/proc/version", "/proc/meminfo", "/proc/loadavg", "/proc/pressure/io", "/proc/pressure/memory", "/proc/sys/vm/max_map_count", "/proc/sys/vm/overcommit_memory",
	"/proc/sys/net/core/somaxconn", "/proc/sys/net/ipv4/tcp_congestion_control", "/proc/self/limits", "/proc/self/cgroup", "/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/cpu.max"}

// host collects information about this machine.
func (b *bundle) host() {
	var text strings.Builder
	fmt.Fprintf(&text, "os %s/%s, %d CPUs, go %s\n", runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version())
	for _, name := range facts {
		content, err := readFact(name)
		if err != nil {
			fmt.Fprintf(&text, "\n== %s: %v\n", name, err)
			continue
		}
		fmt.Fprintf(&text, "\n== %s\n%s", name, content)
	}
	b.add("host.txt", []byte(text.String()))
}

func readFact(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, maxFact))
	return content, errors.Join(err, f.Close())
}

// data lists the names, sizes and times of the files in the data directory, never their contents.
func (b *bundle) data() {
	if b.o.dir == "" {
		b.lacks("data.txt", errors.New("the broker's data directory may not be on this machine; specify it with --data-dir"))
		return
	}
	var text strings.Builder
	fmt.Fprintf(&text, "%s\n", b.o.dir)
	n, total := 0, int64(0)
	err := filepath.WalkDir(b.o.dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			if errors.Is(err, fs.ErrNotExist) && path != b.o.dir {
				return nil // removed concurrently
			}
			return err
		}
		if n++; n > maxEntries {
			return fs.SkipAll
		}
		info, err := e.Info()
		// The file was removed during the walk.
		if err != nil {
			return nil // likewise
		}
		rel, err := filepath.Rel(b.o.dir, path)
		if err != nil {
			return err
		}
		if !e.IsDir() {
			total += info.Size()
		}
		fmt.Fprintf(&text, "%s %12d %s %q\n", info.Mode(), info.Size(), info.ModTime().UTC().Format(time.RFC3339), rel)
		return nil
	})
	if err != nil {
		b.lacks("data.txt", err)
		return
	}
	fmt.Fprintf(&text, "%d names, %s", n, cli.HumanSize(total))
	if n > maxEntries {
		text.WriteString("; there are more")
	}
	text.WriteString("\n")
	b.add("data.txt", []byte(text.String()))
}
