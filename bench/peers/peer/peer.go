// Package peer starts the programs that are measured, and runs the clusters whose failovers are compared.
package peer

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// Maker describes a broker.
type Maker struct {
	Name       string
	Ask        []string // command that prints the version
	NewCluster func() Cluster
}

// The brokers.
var (
	Millrace = Maker{Name: "millrace", Ask: []string{"millrace", "version"}, NewCluster: func() Cluster { return &millraceCluster{} }}
	NATS     = Maker{Name: "nats", Ask: []string{"nats-server", "--version"}, NewCluster: func() Cluster { return &natsCluster{} }}
)

// Version returns the broker's name with the first version number that its program prints, and any commit after it;
// "" if it prints none or is not installed.
func (m Maker) Version() string {
	text, err := exec.Command(Program(m.Ask[0]), m.Ask[1:]...).Output()
	number := versionNumber.Find(text)
	if err != nil || number == nil {
		return ""
	}
	return m.Name + " " + strings.Replace(string(number), "(", "at ", 1)
}

var versionNumber = regexp.MustCompile(`\d+(\.\d+)+(-\w+)?( \([0-9a-f]{12})?`)

// Program finds a broker's binary: in the directory PEERS_BIN, beside this program, else on PATH.
func Program(name string) string {
	dirs := filepath.SplitList(os.Getenv("PEERS_BIN"))
	if self, err := os.Executable(); err == nil {
		dirs = append(dirs, filepath.Dir(self))
	}
	for _, dir := range dirs {
		own, err := filepath.Abs(filepath.Join(dir, name)) // brokers run in another directory
		if err != nil || filepath.IsAbs(name) {
			continue
		}
		if _, err := os.Stat(own); err == nil {
			return own
		}
	}
	return name
}
