// Package record formats records with a format string or as JSON.
package record
