// Package catalog stores the settings of topics, and manages their directories and TOPIC files.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// It keeps no state in memory. The owner of a data directory makes one call at a time for each topic.
package catalog
