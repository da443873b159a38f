package protocol

// FeaturePartial in the reply to HELLO means that the broker answers the opcodes below.
const FeaturePartial uint64 = 1 << 30

// Requests that answer with what is known while partitions are unavailable.
const (
	OpGroupActivity           Opcode = 0x4B
	OpUnavailable             Opcode = 0x6C
	OpSubscriptionListPartial Opcode = 0x6D
	OpSubscriptionShowPartial Opcode = 0x6E
)
