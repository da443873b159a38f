package serve

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// This file writes the JSON file of --port-file, which tells scripts where a program listens once it is ready.

// CheckPortFile checks at startup that a port file can be written. It removes the file of an earlier run, so that a
// script does not read stale addresses.
func CheckPortFile(name string) error {
	if name == "" {
		return nil
	}
	info, err := os.Stat(name)
	switch {
	case err == nil && info.IsDir():
		return fmt.Errorf("port file: %s is a directory; name a file in it", name)
	case err == nil:
		if err := os.Remove(name); err != nil {
			return fmt.Errorf("port file: %w", err)
		}
	case !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("port file: %w", err)
	}
	probe, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*")
	if err != nil {
		return fmt.Errorf("port file %s: its directory cannot be written: %w", name, errors.Unwrap(err))
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// WritePortFile writes the file atomically, so that a script never reads a part of it. It does nothing if name is
// empty.
func WritePortFile[P any](name string, p P) error {
	if name == "" {
		return nil
	}
	line, err := json.Marshal(p)
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*")
	if err != nil {
		return err
	}
	_, err = f.Write(append(line, '\n'))
	if err = errors.Join(err, f.Chmod(0o644), f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// ports is the content of a port file.
type ports struct {
	Client string `json:"client"`         // host:port
	HTTP   string `json:"http"`           // host:port; empty = no HTTP listener
	API    string `json:"api"`            // host:port; empty = no HTTP API
	Peer   string `json:"peer,omitempty"` // host:port; only of a member of a cluster
	PID    int    `json:"pid"`
	GatewayPorts
}

// nodePorts is the content of the port file of dev --nodes.
type nodePorts struct {
	Nodes []ports `json:"nodes"`
}
