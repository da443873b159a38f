// Command httpapi measures the HTTP API beside an empty net/http handler and Redis, in alternating rounds.
//
//	go run ./httpapi -millrace ../../bin/millrace
//
// Requests are encoded beforehand and sent over plain sockets, so the load costs the same for every server.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var (
	millrace   = flag.String("millrace", "millrace", "the broker's binary")
	length     = flag.Duration("time", 2*time.Second, "of one round")
	rounds     = flag.Int("rounds", 3, "of each measurement; the median is reported")
	partitions = flag.Int("partitions", 1, "of the topics")
	items      = flag.String("items", "single,batch,polls", "what to measure")
	empty      = flag.String("serve-empty", "", "serve the empty handler at this address")
)

const batchSize = 1000

var value = strings.Repeat("x", 100)

func main() {
	flag.Parse()
	if *empty != "" {
		log.Fatal(http.ListenAndServe(*empty, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
	}
	for item := range strings.SplitSeq(*items, ",") {
		measure := map[string]func(*stage) error{"single": single, "batch": batch, "polls": polls}[item]
		if measure == nil {
			log.Fatalf("unknown item %q", item)
		}
		if err := onStage(measure); err != nil {
			log.Fatal(item, ": ", err)
		}
	}
}

// stage is a fresh broker and the other processes of one measurement.
type stage struct {
	dir       string
	api       string
	processes []*exec.Cmd // the broker first
}

func onStage(measure func(*stage) error) (err error) {
	s := &stage{}
	if s.dir, err = os.MkdirTemp("", "httpapi-bench-"); err != nil {
		return err
	}
	defer func() {
		for _, p := range s.processes {
			err = errors.Join(err, p.Process.Kill())
			_ = p.Wait() // it was killed
		}
		err = errors.Join(err, os.RemoveAll(s.dir))
	}()
	s.api, err = s.start(func(addr string) []string {
		return []string{*millrace, "server", "--data-dir", filepath.Join(s.dir, "data"), "--listen", "127.0.0.1:0", "--http", "off", "--api", addr, "--durability", "written"}
	})
	if err != nil {
		return err
	}
	if err := s.call("POST", "/v1/topics", fmt.Sprintf(`{"name":"t","settings":{"partitions":%d}}`, *partitions), new(struct{})); err != nil {
		return err
	}
	return measure(s)
}

// start runs a server on a free port and waits until it accepts connections.
func (s *stage) start(command func(addr string) []string) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	addr := l.Addr().String()
	args := command(addr)
	p := exec.Command(args[0], args[1:]...)
	if err := errors.Join(l.Close(), p.Start()); err != nil {
		return "", err
	}
	s.processes = append(s.processes, p)
	for range 1000 {
		if c, err := net.Dial("tcp", addr); err == nil {
			return addr, c.Close()
		}
		time.Sleep(10 * time.Millisecond)
	}
	return "", fmt.Errorf("%s does not listen at %s", args[0], addr)
}

func (s *stage) call(method, path, body string, reply any) error {
	request, err := http.NewRequest(method, "http://"+s.api+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode > 299 {
		return fmt.Errorf("%s %s: %s", method, path, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(reply)
}

func post(media, body string) []byte {
	return fmt.Appendf(nil, "POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s", media, len(body), body)
}

// readHTTP reads one response, which must be 200 with a Content-Length.
func readHTTP(in *bufio.Reader) error {
	size := 0
	for first := true; ; first = false {
		line, err := in.ReadSlice('\n')
		if err != nil {
			return err
		}
		if first && !bytes.HasPrefix(line, []byte("HTTP/1.1 200")) {
			return fmt.Errorf("response %q", line)
		}
		if text, ok := bytes.CutPrefix(line, []byte("Content-Length: ")); ok {
			if size, err = strconv.Atoi(string(bytes.TrimSpace(text))); err != nil {
				return err
			}
		}
		if len(line) == 2 {
			_, err := in.Discard(size)
			return err
		}
	}
}

// readXADDs reads the ids of a pipeline, two lines each.
func readXADDs(in *bufio.Reader) error {
	for range 2 * batchSize {
		if line, err := in.ReadSlice('\n'); err != nil || line[0] == '-' {
			return fmt.Errorf("response %q: %w", line, err)
		}
	}
	return nil
}

// load is one server under one request.
type load struct {
	addr     string
	request  []byte
	read     func(*bufio.Reader) error
	answered atomic.Int64
}

// rate returns the requests a second of one round.
func (l *load) rate(connections int) (float64, error) {
	errs, before, began := make([]error, connections), l.answered.Load(), time.Now()
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() {
			c, err := net.Dial("tcp", l.addr)
			errs[i] = err
			if err != nil {
				return
			}
			defer c.Close()
			for in := bufio.NewReaderSize(c, 64<<10); errs[i] == nil && time.Since(began) < *length; l.answered.Add(1) {
				if _, errs[i] = c.Write(l.request); errs[i] == nil {
					errs[i] = l.read(in)
				}
			}
		})
	}
	all.Wait()
	return float64(l.answered.Load()-before) / time.Since(began).Seconds(), errors.Join(errs...)
}

// compare alternates between the broker and a peer, and checks that the broker stored what it acknowledged.
func (s *stage) compare(title, peerName string, ours, peer *load, connections, messages int) error {
	var rates [2][]float64
	for range *rounds {
		for i, l := range []*load{ours, peer} {
			rate, err := l.rate(connections)
			if err != nil {
				return err
			}
			rates[i] = append(rates[i], rate*float64(messages))
		}
	}
	var topic struct{ Messages int64 }
	if err := s.call("GET", "/v1/topics/t", "", &topic); err != nil || topic.Messages != ours.answered.Load()*int64(messages) {
		return errors.Join(err, fmt.Errorf("%d messages stored of %d requests", topic.Messages, ours.answered.Load()))
	}
	median := func(list []float64) float64 { slices.Sort(list); return list[len(list)/2] }
	a, b := median(rates[0]), median(rates[1])
	fmt.Printf("%s: millrace %.0f/s, %s %.0f/s, ratio %.2f\n", title, a, peerName, b, a/b)
	return nil
}

func single(s *stage) error {
	addr, err := s.start(func(addr string) []string { return []string{os.Args[0], "-serve-empty", addr} })
	if err != nil {
		return err
	}
	request := post("text/plain", value)
	return s.compare("single publishes, 64 connections", "empty handler", &load{addr: s.api, request: request, read: readHTTP}, &load{addr: addr, request: request, read: readHTTP}, 64, 1)
}

// batch compares with a Redis that, like the level written, hands its log to the kernel before it answers.
func batch(s *stage) error {
	addr, err := s.start(func(addr string) []string {
		return []string{"redis-server", "--bind", "127.0.0.1", "--port", addr[strings.LastIndex(addr, ":")+1:], "--dir", s.dir, "--save", "",
			"--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"}
	})
	if err != nil {
		return err
	}
	lines := post("application/x-ndjson", strings.Repeat(`{"value":"`+value+`"}`+"\n", batchSize))
	xadds := bytes.Repeat(fmt.Appendf(nil, "*5\r\n$4\r\nXADD\r\n$1\r\nt\r\n$1\r\n*\r\n$1\r\nv\r\n$%d\r\n%s\r\n", len(value), value), batchSize)
	return s.compare("messages in batches of 1,000, 4 connections", "Redis XADD", &load{addr: s.api, request: lines, read: readHTTP}, &load{addr: addr, request: xadds, read: readXADDs}, 4, batchSize)
}

// polls reports the memory of 1,000 waiting reads, and checks that one message answers them all.
func polls(s *stage) error {
	var stats struct{ Counters map[string]int64 }
	if err := s.call("GET", "/v1/stats", "", &stats); err != nil {
		return err
	}
	idle, conns := stats.Counters["rss_bytes"], make([]net.Conn, 1000)
	for i := range conns {
		c, err := net.Dial("tcp", s.api)
		if err != nil {
			return err
		}
		defer c.Close()
		conns[i] = c
		if _, err := io.WriteString(c, "GET /v1/topics/t/messages?wait=1m HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
			return err
		}
	}
	time.Sleep(*length)
	if err := s.call("GET", "/v1/stats", "", &stats); err != nil || stats.Counters["subscriptions"] != int64(len(conns)**partitions) {
		return errors.Join(err, fmt.Errorf("%d subscriptions are waiting", stats.Counters["subscriptions"]))
	}
	began := time.Now()
	if err := s.call("POST", "/v1/topics/t/messages", value, new(struct{})); err != nil {
		return err
	}
	for _, c := range conns {
		if err := readHTTP(bufio.NewReader(c)); err != nil {
			return err
		}
	}
	fmt.Printf("1,000 waiting long polls: %d MiB resident, %d MiB when idle; all answered %v after a publish\n", stats.Counters["rss_bytes"]>>20, idle>>20, time.Since(began).Round(time.Millisecond))
	return nil
}
