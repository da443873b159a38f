// Package peer connects the nodes of a cluster: authentication, failure detection, one-way messages, requests and
// byte streams for forwarded clients.
//
// Every node dials every other node three times. The control connection carries pings and small messages, the data
// connection carries log frames, and the request connection carries calls and their replies. The three are opened
// and closed together. A node is up while all three make progress and it reports the same of its own three, so a link
// that works in one direction only is down at both ends. A node that cannot reach another dials it through a third, if
// one reaches both.
//
// Frames have the 29-byte header of the client protocol. The handshake and calls are REQUEST and RESPONSE frames,
// and one-way messages have the class PEER, with the opcode in bytes 1 and 2.
package peer
