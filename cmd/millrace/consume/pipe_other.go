//go:build !linux

package consume

import "io"

func deferSIGPIPE(io.Writer) (resume func(error)) { return func(error) {} }

func brokenPipe(io.Writer) bool { return false }

// pipe is never opened, because only Linux tells a writer reliably what is unread.
type pipe struct{}

func openPipe(io.Writer) *pipe { return nil }

func (*pipe) awaitEmpty(int) (bool, error) { return true, nil }
