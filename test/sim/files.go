package sim

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// Clients read one replica, and a cluster repairs the others, so a model of the clients misses a replica that damages
// its own files. This file looks at the disks.

const manifestName = "MANIFEST"

// releaseTime is how long a file may stay open after its last user has gone. It covers the expiry of an abandoned backup.
const releaseTime = 2 * time.Minute

// endedProcess is the disk of a process that had open files when its broker was closed.
type endedProcess struct {
	owner string
	disk  *vfs.Mem
}

// checkFiles is the last phase of a run. It follows the end of all clients.
func (c *simCluster) checkFiles(context.Context) error {
	c.countStats()
	c.verifyDisks()
	for end := c.run.Now() + releaseTime; len(c.leaks()) > 0 && c.run.Now() < end; {
		c.pass(time.Second)
	}
	c.run.Report(c.leaks())
	return nil
}

// noteEnded keeps the disk of a broker that was closed, if it has left files open. Its last readers may still close them.
func (c *simCluster) noteEnded(n *node, disk *vfs.Mem) {
	if named, deleted := disk.OpenFiles(); len(named)+len(deleted) > 0 {
		c.ended = append(c.ended, endedProcess{n.String(), disk})
	}
}

func (c *simCluster) leaks() (v model.Verdict) {
	for _, n := range c.running() {
		_, deleted := n.Disk.OpenFiles()
		v.Require(len(deleted) == 0, "files/deleted", "%v keeps deleted files open: %q", n, deleted)
	}
	for _, p := range c.ended {
		named, deleted := p.disk.OpenFiles()
		v.Require(len(deleted) == 0, "files/deleted", "a closed broker of %s keeps deleted files open: %q", p.owner, deleted)
		v.Require(len(named) == 0, "files/closed", "a closed broker of %s keeps files open: %q", p.owner, named)
	}
	return v
}

// verifyDisks verifies what a kill would leave on each disk now, and what a power cut could leave.
func (c *simCluster) verifyDisks() {
	rng := c.run.Rand(fmt.Sprint("verify ", c.run.Now()))
	for _, n := range c.members() {
		c.verifyImage(n, "a kill", n.Disk.CrashClean())
		c.verifyImage(n, "a power cut", n.Disk.Crash(rng))
	}
}

// verifyImage reads every frame of every log, as millrace verify does.
func (c *simCluster) verifyImage(n *node, after string, image vfs.FS) {
	r := c.run
	journal, err := redo.Read(image)
	if !r.Require(err == nil, "files/damage", "after %s, the journal of %v cannot be read: %v", after, n, err) {
		return
	}
	r.Require(len(journal.Damage) == 0, "files/damage", "after %s, the journal of %v is damaged: %v", after, n, journal.Damage)
	for _, dir := range logsOf(image) {
		report, err := storage.Check(redo.Overlay{FS: image, Contents: journal}, dir, nil)
		err = errors.Join(err, readCheckpoint(image, dir))
		if err == nil && report.OK() {
			continue
		}
		r.Reach("damaged files")
		r.Require(n.harm.explainsFiles(dir), "files/damage", "after %s, %s of %v is damaged: %+v, error %v", after, dir, n, report.Damage, err)
	}
}

// readCheckpoint returns the damage of a log's newest checkpoint, which storage.Check only notes. A power cut may bring
// back an older one without its chunks.
func readCheckpoint(disk vfs.FS, dir string) error {
	index, _ := newestCheckpoint(disk, dir)
	if index == 0 {
		return nil
	}
	_, err := checkpointfile.Load(vfs.Folder(disk, dir), dir, checkpointfile.Name(index))
	return err
}

// logsOf returns the directories of the logs that a start would open.
func logsOf(disk vfs.FS) (dirs []string) {
	for _, name := range filesBelow(disk, ".") {
		dir := path.Dir(name)
		partition, _ := partitionOf(name)
		inUse := dir == "meta" || dir == "raft" || dir == partition && !catalog.Interrupted(strings.Split(dir, "/")[1])
		if inUse && path.Base(name) == manifestName {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}
