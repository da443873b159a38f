// Package manage has the administrative operations that take several requests, so that the command line and the HTTP
// API do them alike: changing and compacting a topic, describing and deleting a group, rewinding a queue, and listing
// open transactions.
package manage
