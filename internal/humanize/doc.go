// Package humanize writes counts and sizes as people read them, for messages and tables.
package humanize
