package storage

import (
	"fmt"
	"slices"
)

// readOnly notes the first reason why the log takes no appends.
func (r *recovery) readOnly(format string, args ...any) {
	r.reasons++
	if r.log.readOnly == "" {
		r.log.readOnly = fmt.Sprintf(format, args...)
		r.report.ReadOnly, r.report.Reason = true, r.log.readOnly
	}
}

// damage adds d to what is known of s and to the report.
func (r *recovery) damage(s *segment, d Damage) {
	if slices.Contains(s.damaged(), d) {
		return
	}
	all := append(slices.Clone(s.damaged()), d)
	slices.SortFunc(all, func(a, b Damage) int { return int(a.Pos - b.Pos) })
	s.damage.Store(&all)
	r.report.Damage = append(r.report.Damage, d)
}

// clearDamage drops what earlier lives noted of s.
func (r *recovery) clearDamage(s *segment) {
	s.damage.Store(nil)
	r.report.Damage = slices.DeleteFunc(r.report.Damage, func(d Damage) bool { return d.Segment == s.id })
}
