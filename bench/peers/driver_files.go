package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/millrace-mq/millrace/bench/gauge"
)

// files shows what the machine can do without a broker. Each producer sends its values to a bare server in this process,
// which has a file for it. A reader gets the first file over loopback with sendfile, as in `millrace bench ceiling`.
type files struct {
	dir      string
	workload workload
}

func (f files) path(topic string, number int) string {
	return filepath.Join(f.dir, topic, strconv.Itoa(number))
}

func (f files) create(_ context.Context, topic string) error {
	return os.Mkdir(filepath.Join(f.dir, topic), 0o700)
}

func (f files) remove(_ context.Context, topic string) error {
	return os.RemoveAll(filepath.Join(f.dir, topic))
}

func (f files) producer(_ context.Context, topic string, number int) (*producer, error) {
	file, err := os.Create(f.path(topic, number))
	if err != nil {
		return nil, err
	}
	conn, accepted, err := loopbackPair()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	p := &producer{}
	var serving sync.WaitGroup
	serving.Go(func() {
		defer accepted.Close()
		defer file.Close() // it is about to be deleted
		p.failed.set(serveBare(accepted, file, !f.workload.written))
	})
	p.close = func() {
		conn.Close()
		serving.Wait()
	}
	var batch []byte
	p.send = func(_ context.Context, _, value []byte) { batch = append(batch, value...) }
	p.wait = func(context.Context) error {
		if len(batch) == 0 {
			return nil
		}
		err := sendBare(conn, batch)
		batch = batch[:0]
		return cmp.Or(p.failed.get(), err)
	}
	return p, nil
}

func (f files) count(_ context.Context, topic string) (int, error) {
	bytes := 0
	for number := range f.workload.clients {
		info, err := os.Stat(f.path(topic, number))
		if err != nil {
			return 0, err
		}
		bytes += int(info.Size())
	}
	return bytes / f.workload.size, nil
}

// read passes the bytes to see as they arrive, without finding the values in them.
func (f files) read(_ context.Context, topic string, _ int, see func([]byte)) error {
	file, err := os.Open(f.path(topic, 0))
	if err != nil {
		return err
	}
	defer file.Close()
	from, to, err := loopbackPair()
	if err != nil {
		return err
	}
	defer from.Close()
	sent := make(chan error, 1)
	go func() {
		_, err := to.(*net.TCPConn).ReadFrom(file) // which calls sendfile
		sent <- cmp.Or(err, to.Close())
	}()
	buffer := make([]byte, gauge.LoopbackChunk)
	for {
		n, err := from.Read(buffer)
		see(buffer[:n])
		if errors.Is(err, io.EOF) {
			return <-sent
		}
		if err != nil {
			return err
		}
	}
}
