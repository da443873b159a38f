package vfs

import "github.com/millrace-mq/millrace/internal/platform"

// OS fails: Windows has only the client commands.
func OS(string) (FS, error) { return nil, platform.RequireUnix("access to a data directory") }
