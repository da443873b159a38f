package server_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestBufferMemoryLetsRunsFinishOneAtATime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		testenv.FillBuffers(b.Broker.Clients(), 3<<20)
		var peers []*peer
		var writers sync.WaitGroup
		for range 10 {
			p := connect(t, b)
			whole := run(protocol.LevelTopic, p.open("t", 0).Handle, 0, sized(1000, 1000))
			peers = append(peers, p)
			writers.Go(func() {
				_, err := p.nc.Write(whole[:len(whole)-1])
				assert.NoError(t, err)
				time.Sleep(100 * time.Millisecond)
				_, err = p.nc.Write(whole[len(whole)-1:])
				assert.NoError(t, err)
			})
		}
		synctest.Wait()
		require.LessOrEqual(t, stat(b, "buffer_memory_bytes"), stat(b, "buffer_memory_limit_bytes"))
		writers.Wait()
		for _, p := range peers {
			h, _ := p.frame()
			require.Equal(t, protocol.MagicAck, h.Magic())
			require.Equal(t, protocol.OK, h.AckStatus())
		}
	})
}

func TestBufferMemoryRefusesARunAndKeepsWorkersGoing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		worker, producer := connect(t, b), connect(t, b)
		handle := worker.open("t", 0).Handle
		worker.queueSubscribe(handle, 1, "q", 0)
		testenv.FillBuffers(b.Broker.Clients(), 0)
		go producer.nc.Write(run(protocol.LevelTopic, producer.open("t", 0).Handle, 0, sized(1000, 1000))) // ends with the connection
		synctest.Wait()
		worker.publish(handle, protocol.LevelTopic, "job")
		worker.credit(1, 1)
		worker.handout()

		h, detail := producer.frame()
		require.Equal(t, protocol.Throttled, h.GoAwayStatus())
		require.Contains(t, string(detail), clientmem.BufferSetting)
		report := b.Broker.Health()
		require.Contains(t, fmt.Sprint(report.Problems(nil)), "messages are refused")
	})
}

func TestClientMemoryAlwaysAdmitsAFewCommandLines(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fillClientMemory(b, clientmem.Settling)
		hello := &protocol.Hello{MinVersion: 1, MaxVersion: 1, Client: "millrace"}
		admitted := func() *peer {
			p := dial(t, b.Addr())
			h, _ := p.call(protocol.OpHello, 0, 0, "", hello)
			require.Equal(t, protocol.OK, h.Status())
			return p
		}
		var last *peer
		for range clientmem.OperatorConnections {
			last = admitted()
		}
		dial(t, b.Addr()).refusedForMemory(protocol.OpHello, 0, "", hello)
		require.NoError(t, last.nc.Close())
		synctest.Wait()
		admitted()
	})
}

// Workers that run millrace consume have the same client name as an operator's command.
func TestClientMemoryKeepsTheLastConnectionsForOperators(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		s.user("worker", access.RoleConsumer)
		s.user("monitor", access.RoleReadOnly)
		free := fillClientMemory(s.Broker, clientmem.Settling)
		commandLine := func() *peer {
			p := dial(t, s.Addr())
			p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Client: "millrace"}))
			return p
		}
		logIn := func(p *peer, user string) *protocol.Error {
			_, refusal := p.scram(user, user+"'s")
			return refusal
		}
		var workers []*peer
		for range clientmem.OperatorConnections - 2 {
			p := commandLine()
			refusal := logIn(p, "worker")
			require.NotNil(t, refusal)
			require.Equal(t, clientmem.Setting, refusal.Setting)
			require.True(t, refusal.Retriable())
			workers = append(workers, p)
		}
		require.Nil(t, logIn(commandLine(), "root"))
		require.Nil(t, logIn(commandLine(), "monitor"))

		// Workers that log in once there is room keep no connection from operators in the next shortage.
		free()
		for _, p := range workers {
			require.Nil(t, logIn(p, "worker"))
		}
		fillClientMemory(s.Broker, clientmem.Settling)
		require.Nil(t, logIn(commandLine(), "root"))
	})
}
