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
//
// Raft tolerates a cut link, but coordinators, transactions and forwarded requests call a leader directly, and would
// wait for as long as the cut lasts. Hence the route through a third node.
//
// A node whose answers have been late gets more time before it counts as down, because that verdict wakes all its
// groups and adds to its load. Nodes store each other's IP addresses, because DNS in Kubernetes keeps old answers for
// 30 s.
//
// With TLS, a node's certificate must have one of cluster.tls_names, because its authority may issue others too. The
// cluster's secret is no substitute: its proof is not bound to the TLS session, so the holder of a certificate could
// relay it.
package peer
