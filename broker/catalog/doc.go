// Package catalog stores the settings of topics, and manages their directories and TOPIC files.
//
// It keeps no state in memory. The owner of a data directory makes one call at a time for each topic.
package catalog
