package netutil

// AdminSocket is the name of the Unix socket in a node's data directory, through which root and the node's own user run
// commands without credentials.
const AdminSocket = "admin.sock"

// Process identifies the process at the other end of a Unix socket.
type Process struct{ UID, PID int }
