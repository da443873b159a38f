package protocol

// The requests of transactional producers, and of the operators who watch them. Their key is the transactional ID.
const (
	OpTxnInit     Opcode = 0xA0
	OpTxnAdd      Opcode = 0xA1
	OpTxnOffsets  Opcode = 0xA2
	OpTxnEnd      Opcode = 0xA3
	OpTxnList     Opcode = 0xA4
	OpTxnDescribe Opcode = 0xA5
	OpTxnForce    Opcode = 0xA6
)

// OpProducerList lists the producers and open transactions of a partition. Its key is the topic.
const OpProducerList Opcode = 0xA7

// The status codes of a transaction coordinator.
const (
	UnknownTransaction Code = 40
	TransactionAborted Code = 41
	TransactionState   Code = 42
)

// ControlTxnID is the state of a transactional ID. It is stored only as the input of a TXN record.
const ControlTxnID ControlOpcode = 24
