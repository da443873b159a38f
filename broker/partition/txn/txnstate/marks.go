package txnstate

import (
	"maps"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A transaction is decided in one partition, its source. An output is the frames that it stores in one target
// partition, and the serial numbers the transactions of a source. The source relays each output until the target
// confirms it, so the target must recognize repeats.

// Marks is the state of a target partition: for each source, the last output that it has begun to store, and how many
// frames of it. A crash can keep any prefix of an append, so frames are counted one by one: a TXN_RELAY record
// announces them, and each frame that follows it advances the mark.
//
// The zero value is empty. The owner passes every frame of Missing to Replay after appending it, and again on replay.
type Marks struct {
	at map[txn.Source]mark

	// The last TXN_RELAY record.
	from       txn.Source
	stored     uint32
	index, end uint64 // its own, and that of its last frame
}

// relayRecord is the body of a TXN_RELAY record.
//
//wire:message unlisted,label=TXN_RELAY record
type relayRecord struct {
	Source    txn.Source
	Serial    uint64
	Stored    uint32 // frames of the output that were stored before
	Following uint32 // frames that follow the record
}

type mark struct {
	serial uint64
	frames uint32
}

// Len is the number of sources.
func (m *Marks) Len() int { return len(m.at) }

// Serial is that of the last output of a source, or 0.
func (m *Marks) Serial(from txn.Source) uint64 { return m.at[from].serial }

func (m *Marks) set(from txn.Source, at mark) {
	if m.at == nil {
		m.at = make(map[txn.Source]mark)
	}
	m.at[from] = at
}

// Missing returns the frames that the target must append to have all outputs of the delivery d. It leaves out the
// outputs and frames that are already stored, since a delivery can be repeated. Each output's frames follow a TXN_RELAY
// record that announces them, and delayed frames become SCHEDULE records. The run is empty if the target has
// everything.
func (m *Marks) Missing(d *txn.Delivery) (run protocol.Run, err error) {
	// mark says how far this source's outputs are stored: the newest serial, and the number of its frames.
	mark, size := m.at[d.Source], 0
	for _, p := range d.Parcels {
		size += len(p.Frames) + 2*protocol.MinFrame
	}
	run.Bytes = make([]byte, 0, size)
	for _, p := range d.Parcels {
		if p.Serial < mark.serial {
			continue
		}
		var frames []protocol.Frame
		for f, rest := protocol.Frame(nil), p.Frames; len(rest) > 0; frames = append(frames, f) {
			f, rest = txn.CutFrame(rest)
		}
		stored := 0
		if p.Serial == mark.serial {
			stored = min(int(mark.frames), len(frames))
		}
		if frames = frames[stored:]; len(frames) == 0 {
			continue
		}
		relay := relayRecord{Source: d.Source, Serial: p.Serial, Stored: uint32(stored), Following: uint32(len(frames))}
		run.Bytes = protocol.AppendControl(run.Bytes, protocol.ControlTxnRelay, nil, relay.AppendTo(nil))
		run.Frames += 1 + uint32(len(frames))
		for _, f := range frames {
			flags := f.Prelude().Flags
			if flags&protocol.FlagDeliverAt == 0 {
				run.Bytes, run.Records, run.Flags = append(run.Bytes, f...), run.Records+uint64(f.Header().RecordCount()), run.Flags|flags
			} else if run.Bytes, err = protocol.AppendSchedule(run.Bytes, f); err != nil {
				return protocol.Run{}, err
			}
		}
	}
	return run, nil
}

// Replay updates the marks with a frame of the log. A TXN_RELAY record says which output follows, and each of that
// output's frames then advances the source's count of stored frames.
func (m *Marks) Replay(f protocol.Frame) error {
	if f.Opcode() == protocol.ControlTxnRelay {
		var relay relayRecord
		err := relay.Decode(f.Body())
		m.from, m.stored = relay.Source, relay.Stored
		m.index, m.end = f.Index(), f.Index()+uint64(relay.Following)
		m.set(m.from, mark{relay.Serial, relay.Stored})
		return err
	}
	if f.Index() <= m.end && relayed(f) { // after a crash, other frames may have taken the announced places
		m.at[m.from] = mark{m.at[m.from].serial, m.stored + uint32(f.Index()-m.index)}
	}
	return nil
}

// relayed reports whether f can be a frame that a transaction has relayed to this partition, as opposed to one that
// took its place after a crash. Those are transaction markers, and messages without a producer's sequence number, also
// when delayed. A delayed message that has fired or was relocated is stored for the second time, and does not count.
func relayed(f protocol.Frame) bool {
	prelude := f.Prelude()
	// A frame with a ticket that is not a redrive has fired or was relocated.
	if redriven := prelude.RedriveMark() != protocol.NotRedriven; prelude.Flags&protocol.FlagTicket != 0 && !redriven {
		return false
	}
	if txn.IsMarker(f) {
		return true
	}
	if f.Opcode() == protocol.ControlSchedule {
		held, err := protocol.Scheduled(f)
		return err == nil && txn.Unnumbered(held)
	}
	return f.Opcode() == protocol.ControlNone && txn.Unnumbered(f)
}

// Topics returns the ids of the source topics.
func (m *Marks) Topics() map[uint64]bool {
	ids := make(map[uint64]bool)
	for from := range m.at {
		ids[from.Topic] = true
	}
	return ids
}

// Forget removes the marks of deleted topics.
func (m *Marks) Forget(deleted map[uint64]bool) {
	maps.DeleteFunc(m.at, func(from txn.Source, _ mark) bool { return deleted[from.Topic] })
}
