package inspect

import (
	"cmp"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// outcomes tells which transactional messages of a segment are not known to be committed. It reads the segment once, when
// it is first asked about one.
type outcomes struct {
	file io.ReaderAt
	size int64

	ends   map[txn.Producer][]transactionEnd // in the order of the file; nil until it is read
	losses []int64                           // positions before which records are missing, ascending
}

type transactionEnd struct {
	pos    int64
	commit bool
}

// kindOf returns the KIND that dump shows for a range of the segment. That is the given kind, unless the range is a
// frame of a transaction that is not known to be committed. The producer's next end marker decides: the frame is
// "aborted" if that marker aborts, and "undecided" if there is none, or if frames are missing before it, among which
// the real end may have been.
func (o *outcomes) kindOf(s extent, kind string) (string, error) {
	if s.frame == nil {
		return kind, nil
	}
	producer, transactional := txnstate.TransactionalProducerOf(s.frame)
	if !transactional {
		return kind, nil
	}
	if o.ends == nil {
		if err := o.read(); err != nil {
			return "", err
		}
	}
	// Find the producer's first end marker after this frame, and the first place after it where frames are missing.
	ends := o.ends[producer]
	next, _ := slices.BinarySearchFunc(ends, s.pos, func(e transactionEnd, pos int64) int { return cmp.Compare(e.pos, pos) })
	loss, _ := slices.BinarySearch(o.losses, s.end)
	switch {
	case next == len(ends), loss < len(o.losses) && o.losses[loss] <= ends[next].pos:
		return "undecided", nil
	case !ends[next].commit:
		return "aborted", nil
	}
	return kind, nil
}

// read scans the segment, and records where each producer's transactions end and where frames are missing, which a jump
// in the frames' indexes shows.
func (o *outcomes) read() error {
	o.ends = map[txn.Producer][]transactionEnd{}
	k := newWalk(o.file, o.size)
	k.Compacted = true // gaps are recorded here, and are no fault
	for last := uint64(0); ; {
		s, ok, err := k.next()
		if err != nil || !ok {
			return err
		}
		if s.frame == nil {
			continue
		}
		if s.frame.Index() != last+1 {
			o.losses = append(o.losses, s.pos)
		}
		last = s.frame.Index()
		var end txn.End
		if s.frame.Opcode() == protocol.ControlTxnEnd && end.Decode(s.frame.Body()) == nil {
			o.ends[end.Producer] = append(o.ends[end.Producer], transactionEnd{s.pos, end.Commit})
		}
	}
}
