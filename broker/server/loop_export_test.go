package server

import "time"

// NeverDissolvePasses must be called before the process starts its first server.
func NeverDissolvePasses() { stallTime = time.Hour }
