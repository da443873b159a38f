package brokertest

import "sync"

// leasing keeps the granting of leases and the passing of time apart. It is no sync.RWMutex, because
// the time of a testing/synctest bubble stands still while a goroutine waits for one of those.
type leasing struct {
	changed *sync.Cond // immutable

	// guarded by changed.L
	grants int // under way
	pauses int // calls of Advance under way
}

func newLeasing() *leasing { return &leasing{changed: sync.NewCond(new(sync.Mutex))} }

// Lock waits until no time passes; many may hold it at once.
func (l *leasing) Lock() {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	for l.pauses > 0 {
		l.changed.Wait()
	}
	l.grants++
}

// Unlock ends what Lock began.
func (l *leasing) Unlock() { l.leave(&l.grants) }

// pause returns when no lease is being granted, and none will be until resume.
func (l *leasing) pause() {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	l.pauses++
	for l.grants > 0 {
		l.changed.Wait()
	}
}

func (l *leasing) resume() { l.leave(&l.pauses) }

func (l *leasing) leave(count *int) {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	*count--
	l.changed.Broadcast()
}
