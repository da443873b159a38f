package verb

import (
	"flag"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
)

// Partition is an optional partition flag.
type Partition struct {
	Number uint32
	Given  bool
}

// Set parses a number.
func (p *Partition) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return fmt.Errorf("not a partition number")
	}
	if n >= protocol.MaxPartitions {
		return fmt.Errorf("out of range: 0 to %d", protocol.MaxPartitions-1)
	}
	p.Number, p.Given = uint32(n), true
	return nil
}

// String returns the number, or nothing.
func (p *Partition) String() string {
	if p == nil || !p.Given {
		return ""
	}
	return strconv.FormatUint(uint64(p.Number), 10)
}

// Chosen returns the number, or nil if the flag is unset.
func (p *Partition) Chosen() *uint32 {
	if !p.Given {
		return nil
	}
	return &p.Number
}

// PartitionVar registers --partition.
func PartitionVar(fs *flag.FlagSet, p *Partition, usage string) { fs.Var(p, "partition", usage) }

// OrAll is the partition of the flag, or all of them.
func (p *Partition) OrAll() uint32 {
	if p.Given {
		return p.Number
	}
	return protocol.AllPartitions
}
