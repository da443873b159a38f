package protocol

// groupLetterEpoch with producer id 0 marks a frame as a dead letter of a group. No client can store that: a publish
// with producer id 0 needs idEpoch, and a transaction needs epoch 0. Readers ignore the producer fields.
const groupLetterEpoch = idEpoch - 1

// MarkGroupLetter marks the frame as a dead letter that the broker has written for a consumer group.
func (p *Prelude) MarkGroupLetter() {
	p.Flags |= FlagProducer
	p.ProducerID, p.ProducerEpoch, p.FirstSequence = 0, groupLetterEpoch, 0
}

// IsGroupLetter reports whether the frame was marked with Prelude.MarkGroupLetter.
func (f Frame) IsGroupLetter() bool {
	id, epoch, _, ok := f.Producer()
	return ok && id == 0 && epoch == groupLetterEpoch
}
