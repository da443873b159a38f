// Package contexts implements the context commands, which manage named broker addresses and credentials.
package contexts
