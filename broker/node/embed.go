package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
)

// embeddedDrain is how long an embedded broker waits for other programs to settle their messages and disconnect.
const embeddedDrain = 10 * time.Second

// Embed starts a standalone broker with default settings inside another program. stop drains and closes it.
func Embed(dir, listen string, o server.Options) (n *Node, stop func() error, err error) {
	return EmbedOn(dir, 0, listen, "", o)
}

// EmbedOn starts a standalone broker inside another program, and returns the function that drains and closes it. If
// inMemory is not 0, the data is kept in that many bytes of memory instead of in dir, and topics default to the
// durability written, since nothing reaches a disk. upgradeHold is the setting upgrade.hold: a release that must stay
// able to read the data, or "".
func EmbedOn(dir string, inMemory int64, listen, upgradeHold string, o server.Options) (n *Node, stop func() error, err error) {
	disk, err := OpenDisk(dir, inMemory)
	if err != nil {
		return nil, nil, err
	}
	var defaults protocol.TopicSettings
	if inMemory > 0 {
		defaults = protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}
	}
	started := time.Now()
	n, err = Start(Options{
		Dir: dir,
		Broker: broker.Options{
			FS: disk, Log: o.Log, Meters: o.Meters, Holder: fmt.Sprintf("pid %d (embedded)", os.Getpid()), HoldReserve: true, Topic: defaults, UpgradeHold: upgradeHold,
			Now:     func() int64 { return time.Now().UnixNano() },
			Elapsed: func() int64 { return int64(time.Since(started)) },
		},
		Server: o,
		Listen: func(*server.Options) (net.Listener, error) { return net.Listen("tcp", listen) },
	})
	if err != nil {
		return nil, nil, errors.Join(err, disk.Close())
	}
	return n, func() error {
		_ = n.Drain(context.Background(), 0, embeddedDrain, nil) // late clients are logged, and do not fail the stop
		return errors.Join(n.Close(), disk.Close())
	}, nil
}
