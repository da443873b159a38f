// Package topics implements the commands that list, show, create, change, trim, compact and delete topics, and those
// for their schemas.
package topics
