// Package protocol defines the wire format of millrace. DATA frames have the same bytes on disk. The package has no
// socket, file or goroutine.
//
// Every frame starts with the same 29-byte header and is exactly 29 + keySize + payloadSize bytes long:
//
//	 0        1                 9                 17        21            25           29
//	| magic  | timestamp u64   | offset u64      | keySize | payloadSize | recordCount |  key … | payload … |
//	|  u8    |                 |                 |  u32    |   u32       |   u32       |
//
// All integers are big-endian. The high nibble of magic is the class, and the low nibble is the version (1). The
// meaning of timestamp, offset and recordCount depends on the class, as defined by the table Classes. Package
// annotate decodes frames for display with these tables and its own, and docs/reference/protocol.md is generated from both.
//
// A DATA frame carries no connection state. The handle or subscription is in the PRODUCE or DELIVER header that
// precedes a run of DATA frames, so frames are stored and sent unchanged.
package protocol
