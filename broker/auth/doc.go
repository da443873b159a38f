// Package auth authenticates users and checks their permissions against a table of users, tokens and rules. It has no
// file, clock or lock.
//
//	Table ──▶ Verifier, Token       who is it?
//	      └─▶ View(user) ──▶ Rights(topic | group | cluster)
//
// A table is immutable. A change makes a new one, so a reader can keep a table and detect a newer one by its pointer.
//
// # Who may do what
//
//	allowed = rights of the roles ∪ rules that allow
//	denied  = rules that deny
//	rights  = allowed − denied; of an admin all
//
// The default is to deny. Topics whose names begin with an underscore are internal: roles grant nothing on them, and
// only an exact rule or a prefix rule that includes the underscore does.
package auth
