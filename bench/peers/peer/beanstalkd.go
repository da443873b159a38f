package peer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/beanstalkd/go-beanstalk"
)

// The official client flushes and waits for each command. It is used where messages go one by one;
// batches pipeline the text protocol by hand.
var beanstalkd = Maker{Name: "beanstalkd", Binary: "beanstalkd", Ask: []string{"beanstalkd", "-v"}, New: func() Peer { return &beanstalkPeer{} },
	Levels: map[Level]string{Default: "written to its log, fsync at most every 50 ms", Strongest: "on disk (-f0, one fsync per message)"},
	Notes:  map[string]string{"C": "a queue: reading deletes each message", "F": "supports only whole-second delays"},
}

const beanstalkAddr = "127.0.0.1:11399"

type beanstalkPeer struct{ connections }

func (p *beanstalkPeer) Start(level Level, dir string) (*Process, error) {
	args := []string{"-l", "127.0.0.1", "-p", "11399", "-b", dir}
	if level == Strongest {
		args = append(args, "-f0")
	}
	proc, err := Launch(dir, nil, "beanstalkd", args...)
	if err != nil {
		return nil, err
	}
	return proc, listening(beanstalkAddr, 10*time.Second)
}

func (p *beanstalkPeer) Prepare(Use) error { return nil }

func (p *beanstalkPeer) open() (*beanstalk.Conn, error) {
	addr, err := p.via(beanstalkAddr)
	if err != nil {
		return nil, err
	}
	c, err := beanstalk.Dial("tcp", addr)
	if err == nil {
		p.keep(c)
	}
	return c, err
}

func (p *beanstalkPeer) Batch(int) (func([][]byte) error, error) {
	conn, err := p.dial(beanstalkAddr, "")
	if err != nil {
		return nil, err
	}
	r := bufio.NewReaderSize(conn, 64<<10)
	var text bytes.Buffer
	return func(messages [][]byte) error {
		text.Reset()
		for _, m := range messages {
			fmt.Fprintf(&text, "put 100 0 600 %d\r\n%s\r\n", len(m), m)
		}
		if _, err := conn.Write(text.Bytes()); err != nil {
			return err
		}
		for range messages {
			if err := expect(r, "INSERTED"); err != nil {
				return err
			}
		}
		return nil
	}, nil
}

// expect reads one line that begins with word.
func expect(r *bufio.Reader, word string) error {
	line, err := r.ReadSlice('\n')
	if err == nil && !bytes.HasPrefix(line, []byte(word)) {
		err = fmt.Errorf("%q instead of %s", line, word)
	}
	return err
}

// Read reserves 100 jobs at a time and deletes those of the round before.
func (p *beanstalkPeer) Read(n int, see func([]byte)) error {
	conn, err := p.dial(beanstalkAddr, "")
	if err != nil {
		return err
	}
	r := bufio.NewReaderSize(conn, 256<<10)
	var jobs []string
	for n > 0 || len(jobs) > 0 {
		round := min(100, n)
		if err := askForJobs(conn, jobs, round); err != nil {
			return err
		}
		for range jobs {
			if err := expect(r, "DELETED"); err != nil {
				return err
			}
		}
		jobs = jobs[:0]
		for range round {
			id, err := readJob(r, see)
			if err != nil {
				return err
			}
			jobs = append(jobs, id)
		}
		n -= round
	}
	return nil
}

func askForJobs(conn net.Conn, done []string, more int) error {
	var text bytes.Buffer
	for _, id := range done {
		text.WriteString("delete " + id + "\r\n")
	}
	text.WriteString(string(bytes.Repeat([]byte("reserve\r\n"), more)))
	_, err := conn.Write(text.Bytes())
	return err
}

func readJob(r *bufio.Reader, see func([]byte)) (id string, err error) {
	line, err := r.ReadSlice('\n')
	if err != nil {
		return "", err
	}
	fields := bytes.Fields(line) // RESERVED ID SIZE
	if len(fields) != 3 {
		return "", fmt.Errorf("%q instead of a job", line)
	}
	id = string(fields[1])
	size, err := strconv.Atoi(string(fields[2]))
	if err != nil {
		return "", err
	}
	body := make([]byte, size+2)
	if _, err := io.ReadFull(r, body); err != nil {
		return "", err
	}
	see(body[:size])
	return id, nil
}

func (p *beanstalkPeer) Single() (func([]byte) error, error) {
	c, err := p.open()
	return func(b []byte) error {
		_, err := c.Put(b, 100, 0, 10*time.Minute)
		return err
	}, err
}

func (p *beanstalkPeer) Follow(see func([]byte)) error {
	c, err := p.open()
	if err != nil {
		return err
	}
	go func() {
		for {
			id, b, err := c.Reserve(time.Minute)
			if err != nil {
				return
			}
			see(b)
			if c.Delete(id) != nil {
				return
			}
		}
	}()
	return nil
}

func (p *beanstalkPeer) Work(workers, n int, see func([]byte)) error {
	var done atomic.Int64
	var group sync.WaitGroup
	errs := make([]error, workers)
	for i := range workers {
		c, err := p.open()
		if err != nil {
			return err
		}
		group.Go(func() {
			for errs[i] == nil && done.Load() < int64(n) {
				id, b, err := c.Reserve(50 * time.Millisecond)
				if errors.Is(err, beanstalk.ErrTimeout) {
					continue
				}
				errs[i] = err
				if err == nil {
					see(b)
					errs[i] = c.Delete(id)
					done.Add(1)
				}
			}
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

func (p *beanstalkPeer) Schedule() (func([]byte, time.Time) error, func() error, error) {
	c, err := p.open()
	put := func(b []byte, due time.Time) error {
		_, err := c.Put(b, 100, time.Until(due.Add(time.Millisecond)), 10*time.Minute) // the client cuts to whole seconds
		return err
	}
	return put, func() error { return nil }, err
}
