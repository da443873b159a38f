package main

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

var (
	//go:embed JavaClients.java
	javaSource []byte
	//go:embed librdkafka_clients.py
	librdkafkaSource []byte
)

// launcher returns a command that runs Kafka clients of another language.
type launcher func(r *run) (command []string, err error)

func launchJava(r *run) ([]string, error) {
	file := filepath.Join(r.dir, "JavaClients.java")
	command := append([]string{"java"}, javaArgs(r.kafkaJars(), "-Xms1g", "-Xmx1g", file)...)
	return command, os.WriteFile(file, javaSource, 0o600)
}

func launchLibrdkafka(r *run) ([]string, error) {
	file := filepath.Join(r.dir, "librdkafka_clients.py")
	return []string{r.python(), file}, os.WriteFile(file, librdkafkaSource, 0o600)
}

// externalClients is a process that runs producers and consumers. The sides of a row share it, so that Kafka's warm-up
// also warms the clients up for all of them.
//
// Its argument is a file with one value in each line. It prints a line with its version, and then answers each line of
// its input with a number of messages:
//
//	open ADDRESS TOPIC PRODUCERS FIRST  connects the producers, each of which sends FIRST messages
//	write MICROSECONDS STEP             sends in steps for so long, and waits for the acknowledgements
//	read MESSAGES                       reads the topic with a new consumer
//	close                               disconnects all clients
type externalClients struct {
	process  *exec.Cmd
	commands io.Writer
	answers  *bufio.Reader
	version  string
}

func (r *run) startClients(ctx context.Context, launch launcher, values [][]byte) (*externalClients, error) {
	valuesFile := filepath.Join(r.dir, "values")
	command, err := launch(r)
	if err := errors.Join(err, os.WriteFile(valuesFile, bytes.Join(values, []byte("\n")), 0o600)); err != nil {
		return nil, err
	}
	e := &externalClients{process: exec.CommandContext(ctx, command[0], append(command[1:], valuesFile)...)}
	e.process.Stderr = os.Stderr
	if e.commands, err = e.process.StdinPipe(); err != nil {
		return nil, err
	}
	answers, err := e.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := e.process.Start(); err != nil {
		return nil, fmt.Errorf("%w: run make bench-tools", err)
	}
	e.answers = bufio.NewReader(answers)
	version, err := e.answers.ReadString('\n')
	if err != nil {
		e.stop()
		return nil, fmt.Errorf("the clients did not start: %w", err)
	}
	e.version = strings.TrimSpace(version)
	return e, nil
}

func (e *externalClients) stop() {
	_ = e.process.Process.Kill() // it has ended if a command failed
	_ = e.process.Wait()         // reports the signal
}

// ask runs a command, and returns its number of messages.
func (e *externalClients) ask(ctx context.Context, command ...any) (messages int, err error) {
	defer context.AfterFunc(ctx, func() { _ = e.process.Process.Kill() })()
	if _, err = fmt.Fprintln(e.commands, command...); err == nil {
		_, err = fmt.Fscanln(e.answers, &messages)
	}
	if err != nil {
		return 0, fmt.Errorf("the clients failed at %v: %w", command, errors.Join(err, ctx.Err()))
	}
	return messages, nil
}

// streamingBy returns the load streaming with external clients.
func streamingBy(clients launcher) *load {
	return &load{connect: (*contender).connectExternal, turn: (*contender).writeAndReadExternally, topicPerTurn: true, clients: clients}
}

func (c *contender) connectExternal(ctx context.Context) (err error) {
	counter := idleProducer()
	c.producers = []*producer{counter}
	counter.sent, err = c.external.ask(ctx, "open", c.server.kafka.addr, c.topic, c.clients, 6*c.partitions)
	c.onClose(func(ctx context.Context) error {
		_, err := c.external.ask(ctx, "close")
		return err
	})
	return err
}

func (c *contender) writeAndReadExternally(ctx context.Context) (t Turn, err error) {
	t.Load, err = c.timed(func() (int, error) {
		n, err := c.external.ask(ctx, "write", c.window.Microseconds(), c.batch)
		c.producers[0].sent += n
		c.lastSize = int64(n * c.size)
		return n, err
	})
	if err != nil || !c.readBack {
		return t, err
	}
	readAll := func(ctx context.Context) error {
		_, err := c.external.ask(ctx, "read", c.sent())
		return err
	}
	t.Read, err = c.timed(func() (int, error) { return c.readAgain(ctx, readAll) })
	return t, err
}
