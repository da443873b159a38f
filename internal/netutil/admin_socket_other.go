//go:build !linux

package netutil

import (
	"context"
	"errors"
	"net"
)

// ListenAdminSocket is supported only on Linux.
func ListenAdminSocket(string) (*net.UnixListener, error) { return nil, errors.ErrUnsupported }

// DialAdminSocket is supported only on Linux.
func DialAdminSocket(context.Context, string) (net.Conn, error) { return nil, errors.ErrUnsupported }

// PeerProcess is supported only on Linux.
func PeerProcess(*net.UnixConn) (Process, error) { return Process{}, errors.ErrUnsupported }
