package storage

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/storage/manifest"
)

// readOnly makes the log read-only, because recovery has found data missing or could not finish. The first reason is
// the one that is reported. All reasons are counted, so that run can tell whether missing segments are the only one.
func (r *recovery) readOnly(format string, args ...any) {
	r.reasons++
	if r.log.readOnly == "" {
		r.log.readOnly = fmt.Sprintf(format, args...)
		r.report.ReadOnly, r.report.Reason = true, r.log.readOnly
	}
}

// damage adds d to the known damage of s and to the report.
func (r *recovery) damage(s *segment, d manifest.Damage) {
	if slices.Contains(s.damaged(), d) {
		return
	}
	all := append(slices.Clone(s.damaged()), d)
	slices.SortFunc(all, func(a, b manifest.Damage) int { return int(a.Pos - b.Pos) })
	s.damage.Store(&all)
	r.report.Damage = append(r.report.Damage, d)
}

// clearDamage discards the damage that earlier runs recorded for s.
func (r *recovery) clearDamage(s *segment) {
	s.damage.Store(nil)
	r.report.Damage = slices.DeleteFunc(r.report.Damage, func(d manifest.Damage) bool { return d.Segment == s.id })
}
