package serve

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// inProcess starts a broker in this process.
func inProcess(t *testing.T) (*running, *cli.Call, *system.Output) {
	system.Test(t)
	stderr := &system.Output{}
	c := &cli.Call{World: cli.World{Stderr: stderr, Now: time.Now}}
	cfg, err := config.Load(config.Sources{Flags: map[string]string{"data-dir": t.TempDir(), "listen": "127.0.0.1:0"}})
	require.NoError(t, err)
	log, lines := newLog(c, cfg, &recoveryNotes{}, false)
	svc, err := newService(c, log)
	require.NoError(t, err)
	t.Cleanup(svc.close)
	r := newRunning(cfg, lines)
	require.NoError(t, r.start(t.Context(), c, log, svc, nil))
	return r, c, stderr
}

func TestDiskFailureStopsBrokerWithItsCause(t *testing.T) {
	r, c, stderr := inProcess(t)
	disk := errors.New("sync t/0: input/output error")
	o := brokerOptions(c, config.Default(), nil, r, nil)
	o.OnStorageError(disk)
	o.OnStorageError(errors.New("another"))
	log, _ := newLog(c, config.Default(), &recoveryNotes{}, false)
	r.await(context.Background(), nil, nil, nil, log)
	err := r.end(nil, log)
	require.ErrorIs(t, err, disk)
	require.Equal(t, cli.ExitRuntime, cli.CodeOf(err))
	require.Contains(t, stderr.String(), "input/output error")
	_, err = net.Dial("tcp", r.node.Addr)
	require.Error(t, err)
	cfg := config.Default()
	cfg.OnStorageError = "readonly"
	require.Nil(t, brokerOptions(c, cfg, nil, r, nil).OnStorageError)
}

func TestBrokerEndsWithItsContext(t *testing.T) {
	r, c, _ := inProcess(t)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	log, _ := newLog(c, config.Default(), &recoveryNotes{}, false)
	r.await(ctx, nil, nil, nil, log)
	require.NoError(t, r.end(nil, log))
}
