package rpc

// This file has the flags of a PRODUCE run that only the gateway, redrives, transactions and handlers send. Package protocol has the others.

// RunConverted says that the run was converted from a compressed batch that was within the topic's max_message_bytes. Its
// messages may then have up to protocol.MaxDecompressed bytes, as those of an LZ4 frame within that limit may.
const RunConverted uint32 = 4

// RunTransactional says that the run belongs to the open transaction of the producer that its frames name.
const RunTransactional uint32 = 8

// RunEmitted says that a handler of the topic's messages waits for the run, which may therefore exceed max_backlog.
const RunEmitted uint32 = 16
