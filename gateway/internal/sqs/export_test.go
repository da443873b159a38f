//go:build !skiplong

package sqs

// LeaveRoomForOneMove counts all other move tasks that a server may run as running.
func LeaveRoomForOneMove(s *Server) { s.moves.Add(maxMoves - 1) }
