package clientmem

import "sync"

// This file keeps one user from using up a limit that all users share.

// FairShare counts what each user holds of a resource. The zero value is empty. It is safe for concurrent use.
type FairShare struct {
	mu     sync.Mutex
	total  int
	byUser map[string]int // without those who hold nothing
}

// Add changes what a user holds.
func (u *FairShare) Add(user string, n int) {
	if n == 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byUser == nil {
		u.byUser = map[string]int{}
	}
	u.total += n
	u.byUser[user] += n
	if u.byUser[user] == 0 {
		delete(u.byUser, user)
	}
}

// Room returns how much more a user may hold, which is negative beyond its share. The share is half of what the others
// leave of the limit. The empty name stands for all clients of a broker without authentication, and may have all of it.
func (u *FairShare) Room(user string, limit int) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	if user == "" {
		return limit - u.total
	}
	own := u.byUser[user]
	return (limit-(u.total-own))/2 - own
}
