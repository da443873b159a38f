package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// administer makes the requests of an operator. They may fail.
func (c *simCluster) administer(what string, requests func(context.Context, *workload.Process) error) error {
	ctx, cancel := requestTimeout()
	defer cancel()
	p, err := c.run.env.Connect(ctx, fmt.Sprint("admin-", c.run.Now().Milliseconds()))
	if err == nil {
		defer p.Exit()
		err = requests(ctx, p)
	}
	c.run.Note("fault", "%s, error %v", what, err)
	return err
}

// anyPartition returns the state of a random partition.
func anyPartition(ctx context.Context, p *workload.Process, rng *rand.Rand) (adminwire.Partition, error) {
	var topics []string
	for t, err := range p.Topics(ctx) {
		if err != nil {
			return adminwire.Partition{}, err
		}
		topics = append(topics, t.Name)
	}
	if len(topics) == 0 {
		return adminwire.Partition{}, errors.New("there is no topic")
	}
	s, err := adminwire.AskStatus(ctx, raw.Of(p.Client), workload.OneOf(rng, topics...))
	if err != nil || len(s.Partitions) == 0 {
		return adminwire.Partition{}, errors.Join(err, errors.New("no partition is known"))
	}
	return workload.OneOf(rng, s.Partitions...), nil
}

// transferLeader makes the node the leader of a partition, or of the metadata.
func transferLeader(c *simCluster, n *node, rng *rand.Rand) {
	_ = c.administer("transfer", func(ctx context.Context, p *workload.Process) (err error) {
		var target adminwire.Partition
		if rng.IntN(4) > 0 {
			if target, err = anyPartition(ctx, p, rng); err != nil {
				return err
			}
		}
		request := &adminwire.Transfer{Partition: target.Partition, To: n.Addr}
		return p.Ask(ctx, protocol.OpClusterTransfer, target.Topic, request, nil)
	}) // the node may have no replica
}

// moveReplica moves a replica to the node, or copies it afresh if the node has one.
func moveReplica(c *simCluster, n *node, rng *rand.Rand) {
	stalls := rng.IntN(2) == 0
	_ = c.administer("move", func(ctx context.Context, p *workload.Process) error {
		target, err := anyPartition(ctx, p, rng)
		if err != nil {
			return err
		}
		move := &adminwire.Change{Action: adminwire.Move, Partition: target.Partition, To: n.Addr}
		move.Node = workload.OneOf(rng, target.Replicas...).Client
		if slices.ContainsFunc(target.Replicas, func(r adminwire.Replica) bool { return r.Client == n.Addr }) {
			move.Node = n.Addr
		}
		if move.Node == n.Addr || !stalls {
			return p.Ask(ctx, protocol.OpClusterChange, target.Topic, move, new(adminwire.ChangeReply))
		}
		return c.moveToFailingNode(ctx, p, target, move, n)
	}) // a refused move changes nothing
}

// moveToFailingNode starts a move that cannot finish yet, and requires that the partition keeps its voters meanwhile.
func (c *simCluster) moveToFailingNode(ctx context.Context, p *workload.Process, before adminwire.Partition, move *adminwire.Change, to *node) error {
	refuseReplica := func(op vfs.Op) error {
		if strings.HasPrefix(op.Name, "topics/"+before.Topic+".") {
			return syscall.EIO
		}
		return nil
	}
	to.disk.inject(diskFault{kinds: writeCalls, effect: refuseReplica})
	if err := p.Ask(ctx, protocol.OpClusterChange, before.Topic, move, new(adminwire.ChangeReply)); err != nil {
		return err
	}
	c.pass(time.Second)
	s, err := adminwire.AskStatus(ctx, raw.Of(p.Client), before.Topic)
	if err != nil || len(s.Partitions) <= int(before.Partition) {
		return err
	}
	after := s.Partitions[before.Partition]
	if before.Moving || before.Leader == "" || after.Leader == "" { // only a leader knows the voters
		return nil
	}
	c.run.Reach("stalled move")
	c.run.Require(voters(after) >= voters(before), "cluster/voters", "a move has reduced %+v to %+v", before, after)
	return nil
}

func voters(p adminwire.Partition) (count int) {
	for _, r := range slices.Concat(p.Replicas, p.Leaving) {
		if r.Voter {
			count++
		}
	}
	return count
}

func addMember(c *simCluster, _ *node, _ *rand.Rand) {
	const maxNodes = 5
	if len(c.members()) < maxNodes {
		c.restart(c.addNode())
	}
}

// removeMember removes a node and waits for that. Three nodes remain, and the first, whose address all clients have.
func removeMember(c *simCluster, n *node, _ *rand.Rand) {
	if n.Index == 0 || len(c.members()) <= 3 {
		return
	}
	err := c.administer("remove", func(ctx context.Context, p *workload.Process) error {
		return p.Ask(ctx, protocol.OpClusterChange, "", &adminwire.Change{Action: adminwire.Shrink, Node: n.Addr}, new(adminwire.ChangeReply))
	})
	for deadline := time.Now().Add(workload.Patience); err == nil && !n.Removed() && time.Now().Before(deadline); {
		c.pass(500 * time.Millisecond)
	}
	c.run.Require(err != nil || n.Removed(), "progress", "%v is still a member", n)
}

// loseDisk restarts the node with an empty disk, with an older copy of it, or without one of its directories.
func loseDisk(c *simCluster, n *node, rng *rand.Rand) {
	older := n.Disk.CrashClean()
	c.pass(3 * time.Second) // a rollback is noticed only if it loses more than an election timeout
	c.end(n, n.Kill)
	n.harm.loseFiles()
	dirs := []string{"raft", "meta"}
	for _, segment := range segmentsOf(n.Disk) {
		dirs = append(dirs, path.Dir(segment))
	}
	switch dir := workload.OneOf(rng, dirs...); rng.IntN(3) {
	case 0:
		c.run.Note(n.String(), "is restored from an older copy")
		n.Disk = older
	case 1:
		c.run.Note(n.String(), "gets an empty disk")
		n.Disk = vfs.NewMem()
	default:
		c.run.Note(n.String(), "loses %s", dir)
		c.run.Require(n.Disk.RemoveAll(dir) == nil, "simulation", "cannot remove %s", dir)
	}
	c.restart(n)
	c.pass(2 * time.Second) // the loss is noticed when the others connect
}

func segmentsOf(disk vfs.FS) []string {
	return slices.DeleteFunc(filesBelow(disk, "."), func(name string) bool {
		outsideLog := strings.Contains(name, "/archive/") || strings.Contains(name, "/quarantine/")
		return !strings.HasSuffix(name, ".wal") || !strings.HasPrefix(name, "topics/") || outsideLog
	})
}

// damageSegment inverts a byte of a segment's first frame, and waits for the scrub to find it.
func damageSegment(c *simCluster, n *node, rng *rand.Rand) {
	segments := segmentsOf(n.Disk)
	if len(segments) == 0 {
		return
	}
	name := workload.OneOf(rng, segments...)
	n.harm.damage(path.Dir(name))
	err := invertByte(n.Disk, name, protocol.HeaderSize+4)
	c.run.Note(n.String(), "%s is damaged, error %v", name, err)
	c.pass(10 * time.Second)
}

// invertByte changes a byte of a file, unless that is in the unused space at its end.
func invertByte(disk vfs.FS, name string, position int64) (err error) {
	f, err := disk.OpenWrite(name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	head := make([]byte, position+1)
	if _, err := f.ReadAt(head, 0); err != nil || head[0] == 0 {
		return err
	}
	if _, err := f.WriteAt([]byte{^head[position]}, position); err != nil {
		return err
	}
	return f.Sync()
}
