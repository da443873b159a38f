// Package adminwire defines the operator's messages. For a node, they cover connections, drain, configuration, health
// and the log. For a cluster, they cover its status, changes, backups and verification.
//
// It also has the interface through which a server administers its cluster. It does not link the cluster itself, so
// clients can import it.
package adminwire
