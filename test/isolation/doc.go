// Package isolation checks in virtual time that a node that is distant, dead or restarting delays only the work
// that needs it.
package isolation
