package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txncall"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// cutSnapshot is a broker's or a cluster's files as of one cut.
type cutSnapshot struct {
	*snapshot
	head    backupfile.Head
	nodes   map[string]uint64 // of a cluster: the node that has each partition's directory
	missing []string          // topics that have no part in the cut
	end     func()            // releases what holds the files; may be nil
	steady  time.Time         // of a continuous backup: the time of the cut by its steadyClock

	levelAssumed bool // the cluster did not tell its level
}

// setLevel records in the backup's head the upgrade level of the data, which tells the oldest release that can read it.
// assumed means that the cluster did not say, which the operator is later warned about.
func (m *cutSnapshot) setLevel(level meta.Level, assumed bool) {
	m.head.SetLevel(level)
	m.levelAssumed = assumed
}

func (m *cutSnapshot) close() error {
	if m.end != nil {
		defer m.end()
	}
	return m.release()
}

// source returns the files of a broker or cluster as of now, which is called making a cut. resume, which may be nil,
// tells it which parts of segments are already stored and need not be scanned.
type source func(ctx context.Context, resume resumeFunc) (*cutSnapshot, error)

// directorySource returns a source that takes a snapshot of a standalone broker's data directory, limited to topics
// unless that is empty. It refuses the directory of a cluster's member, whose logs may be behind or hold uncommitted
// messages.
func directorySource(tree vfs.FS, topics []string, now func() time.Time) source {
	return func(ctx context.Context, resume resumeFunc) (*cutSnapshot, error) {
		if err := nodefile.RefuseMember(tree, "use millrace cluster backup, because a replica's log can be behind or hold uncommitted messages; "+
			"if the majority is lost, stop the node and add --survivor"); err != nil {
			return nil, err
		}
		began := now()
		s := &snapshot{tree: tree, only: topics, now: now, resume: resume}
		if err := s.take(ctx); err != nil {
			return nil, errors.Join(err, s.release())
		}
		head := backupfile.Head{Created: began.UTC(), Cut: time.Unix(0, int64(s.clock)).UTC(), Node: nodeID(tree),
			Access: backupfile.Exists(tree, guard.File)}
		head.SetLevel(levelOfDirectory(tree))
		return &cutSnapshot{snapshot: s, head: head}, nil
	}
}

// openDirectory opens a data directory, which must exist. If ctx carries a file system for dir (backupfile.Mounted),
// that is used instead of the disk.
func openDirectory(ctx context.Context, dir string) (vfs.FS, error) {
	if tree := backupfile.Mounted(ctx, dir); tree != nil {
		return tree, nil
	}
	info, err := os.Stat(dir) // vfs.OS would create it
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, cli.WithCode(cli.ExitNotFound, err)
	case err != nil:
		return nil, err
	case !info.IsDir():
		return nil, cli.Usagef("backup: %s is not a directory", dir)
	}
	return vfs.OS(dir)
}

// pathSource returns a source that opens the data directory dir anew for each snapshot. If the directory is moved away
// and replaced, a continuous backup then reads the new one, and not the old one through an open handle.
func pathSource(dir string, users bool, now func() time.Time) source {
	return func(ctx context.Context, resume resumeFunc) (*cutSnapshot, error) {
		tree, err := openDirectory(ctx, dir)
		if err != nil {
			return nil, err
		}
		m, err := directorySource(tree, nil, now)(ctx, resume)
		if err != nil {
			return nil, errors.Join(err, tree.Close())
		}
		m.end = func() { _ = tree.Close() } // nothing was written
		if users {
			if err := m.addUsers(tree); err != nil {
				return nil, errors.Join(err, m.close())
			}
		}
		return m, nil
	}
}

// cutCluster asks the nodes of a cluster to hold their files as of one moment, the cut, and returns these as one
// snapshot. The nodes keep the files until the snapshot is closed. The caller sets the upgrade level in its head.
func cutCluster(ctx context.Context, cl rpc.Asker, request clusterinfo.BackupRequest, now func() time.Time) (*cutSnapshot, error) {
	began := now()
	var held clusterinfo.Backup
	if err := cl.Ask(ctx, protocol.OpClusterBackup, "", &request, &held); err != nil {
		if rpc.NotInCluster.Matches(err) {
			err = withHint(err, "on its machine, use millrace backup DATA_DIR with a FILE or --follow STORE")
		}
		return nil, err
	}
	m := &cutSnapshot{end: keepHeld(ctx, cl, held.ID), head: backupfile.Head{Created: began.UTC(),
		Cut: time.Unix(0, int64(held.Cut)).UTC(), Node: fmt.Sprintf("%016x", held.Cluster)}}
	tree, nodes, err := openRemote(ctx, cl, &held)
	if err == nil {
		m.nodes = nodes
		m.snapshot, err = tree.snapshot(ctx, snapshot{now: now, exact: true})
	}
	if err != nil {
		m.end()
		return nil, err
	}
	return m, nil
}

// withHint replaces the advice in a broker's error.
func withHint(err error, hint string) error {
	refusal := *protocol.AsError(err)
	refusal.Hint = hint
	return &refusal
}

// clusterSource cuts a cluster again and again, without the topics that lack a leader.
type clusterSource struct {
	cl     *client.Client
	reader rpc.Asker // reads the files; nil = cl
	users  bool
	now    func() time.Time

	failed bool // the last cut failed, or was partial
	level  followedLevel
}

// cut makes a cut of the cluster. A partition without a leader would fail every cut, so after a failure it asks only
// for the topics that are available, and records the others as missing.
func (s *clusterSource) cut(ctx context.Context, _ resumeFunc) (m *cutSnapshot, err error) {
	request := clusterinfo.BackupRequest{Users: s.users}
	var missing []string
	if s.failed {
		if request.Topics, missing, err = s.available(ctx); err != nil {
			return nil, err
		}
	}
	m, err = cutCluster(ctx, cmp.Or[rpc.Asker](s.reader, s.cl), request, s.now)
	s.failed = err != nil || len(missing) > 0
	if errors.Is(err, protocol.NoQuorum) { // the node suggests --topic, which --follow refuses
		err = withHint(err, "see millrace cluster status")
	}
	if err != nil {
		return nil, err
	}
	m.missing = missing
	m.setLevel(s.level.ask(ctx, s.cl))
	return m, nil
}

// available splits the topics into those whose partitions all have a leader, and the others. The cluster's status lists
// only so many partitions, so if it is incomplete, each topic is asked about separately. Both lists are empty unless
// there are topics of both kinds, and the caller then asks for the whole cluster.
func (s *clusterSource) available(ctx context.Context) (led, missing []string, err error) {
	all, err := clusterinfo.AskStatus(ctx, s.cl, "")
	if err != nil || all.WithoutLeader == 0 {
		return nil, nil, err
	}
	for t, err := range s.cl.Topics(ctx) {
		if err != nil {
			return nil, nil, err
		}
		leaderless := slices.ContainsFunc(all.Partitions, func(p clusterinfo.Partition) bool { return p.Topic == t.Name && p.Leader == "" })
		if all.More && !leaderless {
			own, err := clusterinfo.AskStatus(ctx, s.cl, t.Name)
			leaderless = err != nil || own.WithoutLeader > 0
		}
		if leaderless {
			missing = append(missing, t.Name)
		} else {
			led = append(led, t.Name)
		}
	}
	// The internal topic of the transaction coordinators is not in the list of topics.
	if slices.ContainsFunc(all.Partitions, func(p clusterinfo.Partition) bool { return p.Topic == txncall.Topic && p.Leader == "" }) {
		missing = append(missing, txncall.Topic)
		slices.Sort(missing)
	}
	if len(led) == 0 || len(missing) == 0 {
		return nil, nil, nil
	}
	return led, missing, nil
}
