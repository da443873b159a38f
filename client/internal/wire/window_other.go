//go:build !linux

package wire

import "net"

// widenWindow leaves the receive window to the system.
func widenWindow(net.Conn, int) error { return nil }
