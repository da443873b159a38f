// Package certtest tests client certificates in every interface, on three nodes and a gateway.
package certtest
