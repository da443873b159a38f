package replica

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"sync"
	"syscall"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	stateDir = "raft"

	// minRewrite is how many records beyond twice the number of groups the state log holds before it is rewritten.
	minRewrite = 4096
)

// savedState is what a replica keeps outside its log. Its slices are never modified.
type savedState struct {
	Topic     uint64 `json:"topic"`
	Partition uint32 `json:"partition"`
	Self      uint64 `json:"replica"` // 0 = the replica was removed

	Term     uint32     `json:"term,omitempty"`
	Vote     uint64     `json:"vote,omitempty"`
	Commit   uint64     `json:"commit,omitempty"` // a lower bound, never beyond the durable end
	Members  membership `json:"members,omitzero"`
	Changes  []uint64   `json:"changes,omitempty"`  // indexes at which the log may hold CONF records newer than Members
	Lost     string     `json:"lost,omitempty"`     // why the replica is known to lack frames that it acknowledged
	Outdated bool       `json:"outdated,omitempty"` // see ErrOutdated

	Rebuilding bool    `json:"rebuilding,omitempty"` // the copy that it replaces is still in AsideDir
	Rebuilds   []int64 `json:"rebuilds,omitempty"`   // Unix times of the last replacements on this node, oldest first
}

// stateLog keeps the savedState of all groups in one log, so that they share flushes. Each record is a CONF control
// record with JSON in it, and the last one of a group counts.
type stateLog struct {
	log *storage.Log

	mu      sync.Mutex // held across writes
	states  map[meta.PartitionID]savedState
	saved   map[meta.PartitionID]uint64 // index of each state's record; 0 = it was read from the disk
	records int

	waitMu  sync.Mutex
	waiting []stateWaiter
}

// stateWaiter is a group to run when index is durable.
type stateWaiter struct {
	index uint64
	group *Group
}

// errStateDamaged means that the state log has lost records.
var errStateDamaged = errors.New(stateDir + "/ is damaged, so this node's votes are unknown")

// recoverStateLog opens the log that holds the terms and votes of all groups. If that log is damaged, it moves it
// aside, reports that, and starts an empty one, so that the node can start. Every stored replica then reports
// ErrVotesLost, and is rebuilt.
func recoverStateLog(store *storage.Store, report func(error)) (*stateLog, error) {
	s, err := openStateLog(store)
	if errors.Is(err, syscall.EIO) { // only a failure that repeats is damage
		s, err = openStateLog(store)
	}
	if !errors.Is(err, errStateDamaged) {
		return s, err
	}
	to := path.Join(AsideDir(meta.Group), stateDir)
	if report != nil {
		report(fmt.Errorf("%w; moving it to %s", err, to))
	}
	if failed := setAside(store, stateDir, to); failed != nil {
		return nil, errors.Join(err, failed)
	}
	return openStateLog(store)
}

// openStateLog opens or creates the state log and loads its records. It returns errStateDamaged if any of them is lost,
// unless the cause may be temporary.
func openStateLog(store *storage.Store) (*stateLog, error) {
	s := &stateLog{states: map[meta.PartitionID]savedState{}, saved: map[meta.PartitionID]uint64{}}
	var err error
	if s.log, _, err = store.OpenLog(stateDir, s.options(nil)); err != nil {
		return nil, err
	}
	if err = s.replay(); err == nil {
		return s, nil
	}
	diskFull := store.Stats().Full                                    // which can be the cause, and a rebuild needs space
	temporary := errors.As(err, new(syscall.Errno)) && !IsDamage(err) // such as too many open files
	err = errors.Join(err, s.log.Close())
	switch {
	case diskFull:
		return nil, fmt.Errorf("replica: %s/ cannot be recovered on a full disk; free some space: %w", stateDir, err)
	case temporary:
		return nil, fmt.Errorf("replica: read %s/: %w", stateDir, err)
	}
	return nil, fmt.Errorf("replica: %w: %w", errStateDamaged, err)
}

// replay loads all records. Log.Replay skips damage, so it looks for missing records before, between and after them.
func (s *stateLog) replay() error {
	size, _ := s.log.Size()
	var last uint64 // index of the last record that was loaded
	err := s.log.Replay(0, func(f protocol.Frame) error {
		if s.records == 0 {
			// The first record that is loaded must have no predecessor in the log.
			if _, err := s.log.ReadFrame(f.Index()-1, nil); !errors.Is(err, storage.ErrNoFrame) {
				return errors.Join(fmt.Errorf("the records before %d are unreadable", f.Index()), err)
			}
		} else if f.Index() != last+1 {
			return fmt.Errorf("records %d to %d are unreadable", last+1, f.Index()-1)
		}
		last = f.Index()
		var state savedState
		if err := json.Unmarshal(f.Body(), &state); err != nil {
			return fmt.Errorf("record %d: %w", last, err)
		}
		s.remember(state, 0)
		return nil
	})
	if err != nil {
		return err
	}
	if _, err := s.log.State(); err != nil {
		return err
	}
	empty := s.records == 0 && size == 0
	tailMissing := !empty && last != s.log.Written().Index
	if tailMissing || s.log.Damaged() > 0 {
		return errors.New("some records are unreadable")
	}
	return nil
}

func (s *stateLog) options(onFail func(error)) storage.LogOptions {
	return storage.LogOptions{SegmentBytes: 64 << 20, Durable: true, OnDurable: s.flushed, OnFail: onFail}
}

// remember makes state the current state of its group in memory, and counts its record, whose index is given. A state
// without a replica ID marks a removed replica, and deletes the group's entry.
func (s *stateLog) remember(state savedState, index uint64) {
	s.records++
	id := meta.PartitionID{Topic: state.Topic, Partition: state.Partition}
	if state.Self == 0 {
		delete(s.states, id)
		delete(s.saved, id)
	} else {
		s.states[id], s.saved[id] = state, index
	}
}

func (s *stateLog) load(id meta.PartitionID) (savedState, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	state, ok := s.states[id]
	return state, ok
}

// save appends a group's state, requests a flush, and returns the record's index. If g is not nil, that group is run
// when the record is durable. Once most of the log's records are outdated, save first rewrites the log, so that it
// stays small.
func (s *stateLog) save(state savedState, g *Group) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.records > 2*len(s.states)+minRewrite {
		if err := s.rewrite(); err != nil {
			return 0, err
		}
	}
	index, err := s.append(state)
	if err != nil {
		return 0, err
	}
	s.remember(state, index)
	if g != nil {
		s.waitMu.Lock()
		s.waiting = append(s.waiting, stateWaiter{index, g})
		s.waitMu.Unlock()
	}
	s.log.RequestSync()
	return index, nil
}

func (s *stateLog) append(states ...savedState) (uint64, error) {
	var frames []byte
	for _, state := range states {
		body, err := json.Marshal(state)
		if err != nil {
			return 0, err
		}
		frames = protocol.AppendControl(frames, protocol.ControlConf, nil, body)
	}
	end, err := s.log.AppendMixed([]storage.Entry{{Run: protocol.Run{Bytes: frames}}}, false)
	return end.Index, err
}

// rewrite starts a segment with the current state of every group and removes the older segments; mu is held.
func (s *stateLog) rewrite() error {
	if err := s.log.Seal(); err != nil {
		return err
	}
	keep := s.log.Written().Index + 1
	states := make([]savedState, 0, len(s.states))
	for _, state := range s.states {
		states = append(states, state)
	}
	if len(states) > 0 {
		if _, err := s.append(states...); err != nil {
			return err
		}
	}
	if err := s.sync(); err != nil {
		return err
	}
	s.records = len(states)
	_, err := s.log.Trim(math.MaxUint64, keep, false)
	return err
}

func (s *stateLog) sync() error { return s.log.Sync(context.Background()) }

// syncGroup waits until the saved state of one group is durable. Stop does not wait for that, and a group that starts
// again assumes that the vote and commit index it loads are on disk.
func (s *stateLog) syncGroup(id meta.PartitionID) error {
	s.mu.Lock()
	index := s.saved[id]
	s.mu.Unlock()
	if s.log.Durable().Index >= index {
		return nil
	}
	return s.sync()
}

// durable returns the index of the last durable record, and an error if there will be no later one.
func (s *stateLog) durable() (uint64, error) {
	_, err := s.log.State()
	return s.log.Durable().Index, err
}

// flushed is called after each flush of the state log. It runs the groups whose saved state is now durable, so that
// they send the votes and acknowledgements that waited for it. If the log has failed, it runs all waiting groups, so
// that they notice.
func (s *stateLog) flushed(storage.End) {
	s.waitMu.Lock()
	defer s.waitMu.Unlock()
	if len(s.waiting) == 0 {
		return
	}
	index, err := s.durable()
	s.waiting = slices.DeleteFunc(s.waiting, func(w stateWaiter) bool {
		if w.index > index && err == nil {
			return false
		}
		w.group.poll()
		return true
	})
}

// forget removes a group's Raft state, by appending a record without a replica ID. It does nothing if the group has no
// state.
func (s *stateLog) forget(id meta.PartitionID) error {
	if _, ok := s.load(id); !ok {
		return nil
	}
	_, err := s.save(savedState{Topic: id.Topic, Partition: id.Partition}, nil)
	return err
}

func (s *stateLog) close() error { return s.log.Close() }
