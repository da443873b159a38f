//go:build !skiplong

package httpapi

import (
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
)

// Patterns lists the routes as "METHOD /path".
func Patterns() (list []string) {
	for _, rt := range routes() {
		list = append(list, rt.method+" "+rt.path)
	}
	return list
}

// ExamineAtMost lowers the number of dead letters, groups and topics that a page examines.
func (s *Server) ExamineAtMost(n int) { s.maxLetters, s.maxNames = n, n }

// Outgoing is the memory that responses hold.
func (s *Server) Outgoing() int64 { return s.budget.Outgoing() }

// AgeCredentials makes the credentials older, while no request is running.
func (s *Server) AgeCredentials(by time.Duration) {
	s.credentials.mu.Lock()
	defer s.credentials.mu.Unlock()
	for _, c := range s.credentials.byHash {
		c.expires = c.expires.Add(-by)
	}
}

// ProblemOf returns the code of the response to an error, and whether that invites a retry.
func ProblemOf(err error) (code string, retriable bool) {
	p := problemOf(err)
	return p.Code, p.Retriable
}

// AddKeyCounts changes the number of counts of keys that appear to be running.
func (s *Server) AddKeyCounts(n int32) { s.keyCounts.Add(n) }

// Occupy takes bytes from the budget for good.
func (s *Server) Occupy(n int) error { return (&httplimit.Quota{Budget: &s.budget}).Reserve(n) }
