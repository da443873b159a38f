package auth

import (
	"iter"

	"github.com/millrace-mq/millrace/protocol/access"
)

// AdminUsers yields the users with the role admin, in no order.
func (t *Table) AdminUsers() iter.Seq[*User] {
	return func(yield func(*User) bool) {
		for _, u := range t.adminUsers.all() {
			if !yield(u) {
				return
			}
		}
	}
}

// IsSubjectOf reports whether a rule names the user, one of its roles, or everyone.
func (u *User) IsSubjectOf(r *access.Rule) bool { return concerns(r, u) }
