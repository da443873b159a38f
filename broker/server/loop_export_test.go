package server

import "time"

// NeverHandOffPasses must be called before the process starts its first server.
func NeverHandOffPasses() { stallTime = time.Hour }

// LeaveRoomForTransactions lowers the limit on the bytes of all unanswered transactions.
func LeaveRoomForTransactions(s *Server, bytes int64) { s.txnBytes.Add(s.allTransactions - bytes) }
