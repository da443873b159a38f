package protocol

// FeatureBind in the reply to HELLO means that the broker answers OpBind.
const FeatureBind uint64 = 1 << 31

// OpBind precedes a request that removes or skips data, and limits it to what exists now. Package client sends it.
const OpBind Opcode = 0x06

// FeatureAttempts in the reply to HELLO means that OpBind can number the attempts of a change, so that a repeat keeps
// the earlier attempts from taking effect.
const FeatureAttempts uint64 = 1 << 52
