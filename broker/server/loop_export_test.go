package server

import "time"

// NeverHandOffPasses must be called before the process starts its first server.
func NeverHandOffPasses() { stallTime = time.Hour }
