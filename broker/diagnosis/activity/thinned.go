package activity

// ThinnedHint marks the refusal of an offset that retention has removed from among old jobs. Unlike in other errors with
// the code protocol.OffsetOutOfRange, some offsets before the range can still be read.
const ThinnedHint = "before that range, only the jobs that queues still need remain"
