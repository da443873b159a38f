package broker

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// The IDLE file carries over a clean restart how long subscriptions with a disconnect timeout have had no consumer,
// so that they expire under a broker that restarts often. The time that the broker is down does not count. A start
// removes the file, so after a crash the count begins again.
const (
	idleFile    = "IDLE"
	idleKind    = "idle"
	idleVersion = 1
)

// idleTime is an entry of the IDLE file.
type idleTime struct {
	Idle time.Duration `json:"idle"`
	// Frames is the sum of the topic's indexes. Another sum means that a version which ignores the file has run since.
	Frames uint64 `json:"frames"`
}

// eachExpiring calls f for each queue that is removed after a time without consumers (its disconnect timeout). key
// names the queue in the IDLE file. frames is the sum of the topic's log indexes, by which a later start can tell that
// the logs have not changed since the file was written.
func (b standalone) eachExpiring(f func(t *Topic, s *subscription, key string, frames uint64)) {
	for _, t := range b.Topics() {
		var frames uint64
		for _, p := range t.Partitions() {
			if p.Log() != nil {
				frames += p.Log().Written().Index
			}
		}
		t.subs.mu.Lock()
		for _, s := range t.subs.byName {
			if s.spec.Settings.Get(protocol.SettingDisconnectTimeout) != 0 {
				f(t, s, fmt.Sprintf("%s/%d", t.dir, s.generation), frames)
			}
		}
		t.subs.mu.Unlock()
	}
}

// shutDown saves in the IDLE file how long each expiring queue has had no consumer, so that a restart does not reset
// that time. Nothing is saved while the clock is in doubt. A failure only delays the queues' expiry.
func (b standalone) shutDown() {
	times := map[string]idleTime{}
	b.eachExpiring(func(t *Topic, s *subscription, key string, frames uint64) {
		if idle := b.unusedFor(t, s); idle > 0 {
			times[key] = idleTime{idle, frames}
		}
	})
	if len(times) == 0 || b.agePaused() {
		return
	}
	body, err := json.Marshal(times)
	if err == nil {
		err = sealed.Write(b.store.FS(), idleFile, idleKind, idleVersion, body)
	}
	if err != nil {
		b.log.Warn("the idle times of queues are not saved", "error", err)
	}
}

// start restores the idle times from the IDLE file. It removes the file durably first, so that a later crash cannot
// apply the same times again.
func (b standalone) start() {
	disk := b.store.FS()
	body, _, err := sealed.ReadEither(disk, idleFile, idleKind, idleVersion)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var times map[string]idleTime
	if err == nil {
		err = json.Unmarshal(body, &times)
	}
	if err = errors.Join(err, disk.RemoveAll(idleFile+".prev"), disk.RemoveAll(idleFile), disk.SyncDir(".")); err != nil {
		b.log.Warn("the idle times of queues restart from zero", "error", err)
		return
	}
	b.eachExpiring(func(_ *Topic, s *subscription, key string, frames uint64) {
		if saved := times[key]; saved.Frames == frames {
			s.used.Add(-int64(saved.Idle))
		}
	})
}
