package server_test

import (
	"testing"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestLoopRefusesABadRedriveWithoutTheOtherRunsOfItsPass(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := newObstacle()
		defer disk.release()
		b := withLoops(t, 1, func(op vfs.Op) error {
			if flushesMessages(op) {
				disk.pass()
			}
			return nil
		})
		redriver, other := newPublisher(connect(t, b), "t").inLoop(b), newPublisher(connect(t, b), "t").inLoop(b)
		var prelude protocol.Prelude
		prelude.RedriveTo(7)
		redrive := run(protocol.LevelTopic, redriver.handles[0], 1, attributed(prelude, "v"))
		protocol.HeaderOf(redrive).SetRunFlags(protocol.RunRedrive)

		disk.hold(other.post)
		other.post()
		redriver.post()
		redriver.write(redrive)
		redriver.post()
		disk.release()
		other.requireAcks(protocol.OK)
		other.requireAcks(protocol.OK)
		redriver.requireAcks(protocol.OK)
		redriver.requireAcks(protocol.UnknownSubscription)
		redriver.requireAcks(protocol.OK)
	})
}
