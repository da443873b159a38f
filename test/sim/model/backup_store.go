package model

import (
	"slices"
	"time"
)

// StoredPoint is a good point of a continuous backup: it has all topics, and all its objects are as they were sent.
type StoredPoint struct {
	Chain, Number int
	Time          time.Time     // that it shows, which a wrong clock may have set
	Began         time.Duration // when its round really began
}

// BackupStore follows the good points of a store.
type BackupStore struct {
	keep      time.Duration        // --keep
	good      map[StoredPoint]bool // at the last look
	seconds   map[int64]bool       // the times of all points that have been good
	spoiled   map[int]bool         // chains whose objects the store itself has changed
	unnoticed int                  // the last of them, until a later chain has a good point; 0 = none
	replaced  []StoredPoint        // the last points of histories that the source no longer continues
}

// NewBackupStore returns the model of an empty store.
func NewBackupStore(keep time.Duration) *BackupStore {
	return &BackupStore{keep: keep, good: map[StoredPoint]bool{}, seconds: map[int64]bool{}, spoiled: map[int]bool{}}
}

// Spoil records that the store has changed an object of a chain after it was stored.
// The backup may report its points as verified until it has read that object again.
func (s *BackupStore) Spoil(chain int) { s.spoiled[chain], s.unnoticed = true, max(s.unnoticed, chain) }

// Replace records that a source with another history follows a point.
func (s *BackupStore) Replace(last StoredPoint) { s.replaced = append(s.replaced, last) }

// Observe takes the points that are good now, and the time in seconds of the point that the backup has just reported
// as verified, or 0. A point may only go once it has really been there for --keep, whatever any clock has shown.
func (s *BackupStore) Observe(now time.Duration, good []StoredPoint, verified int64) (v Verdict) {
	if s.unnoticed != 0 {
		s.seconds[verified] = true
	}
	gone := s.good
	s.good = map[StoredPoint]bool{}
	for _, p := range good {
		s.good[p], s.seconds[p.Time.Unix()] = true, true
		delete(gone, p)
		if p.Chain > s.unnoticed {
			s.unnoticed = 0
		}
	}
	for p := range gone {
		v.Require(now-p.Began >= s.keep || s.spoiled[p.Chain], "backup/kept", "point %d/%d of %v is gone at %v", p.Chain, p.Number, p.Began, now)
		v.Require(!slices.Contains(s.replaced, p), "backup/kept", "point %d/%d is gone, although no later point has its history", p.Chain, p.Number)
	}
	v.Require(verified == 0 || s.seconds[verified], "backup/verified", "a point of %v is reported as verified, but none could be restored", time.Unix(verified, 0).UTC())
	return v
}

// CheckChoice requires that asking for the time of a good point selects a point with that time.
func (p StoredPoint) CheckChoice(chosen time.Time, err error) (v Verdict) {
	v.Require(err == nil && chosen.Equal(p.Time), "backup/hidden", "the time of point %d/%d, %v, selects %v, error %v", p.Chain, p.Number, p.Time, chosen, err)
	return v
}
