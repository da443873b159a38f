package meta

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/base/releases"
	"github.com/millrace-mq/millrace/internal/broker/clientcert"
	"github.com/millrace-mq/millrace/protocol/access"
)

// A level numbers the stored formats and commands that a release understands. A feature may be used only once every
// node has its level, so that an upgrade can be rolled out node by node.

// Level numbers the sets of commands that successive versions can apply. A node stops at a command that it cannot
// read, so during a rolling upgrade the metadata leader refuses commands above the level of another member.
type Level = releases.Level

// The level of each feature, as a literal number. A node that announces none has level 0. The levels of settings are in
// package settings.
const (
	LevelMoves     Level = 1 // moves, removal of nodes, snapshots of the state, and topic settings after compress
	LevelArchives  Level = 2 // no new command: replicas copy archives, and leaders wait for that before they drop a replica
	LevelRelayMark Level = 2 // no new command: leaders mark the topics that decide transactions for other topics
	LevelEventIDs  Level = 2 // no new command: the HTTP API accepts event ids that name a topic or a time
	LevelFreeIDs   Level = 2 // no new command: leaders apply CANCEL records that free message IDs
	LevelGroups    Level = 2 // no new command: the coordinator obeys protocol.GroupsComplete
	LevelLogins    Level = 2 // logins of browsers
	LevelLabels    Level = 2 // labels of subscriptions
	LevelSchemas   Level = 2 // schemas of topics

	LevelTopicLabels     Level = 3 // labels of topics
	LevelExtendedSchemas Level = 3 // the forms of a schema for which Extended is true
	LevelRestores        Level = 3 // restoring a topic into a running broker
	LevelAssignors       Level = 3 // GROUP_JOIN in parts, with assignors and with details
	LevelGroupCalls      Level = 3 // classic groups, their rosters, and commit metadata
	LevelExactTrims      Level = 3 // partitions that start inside a segment
	LevelSnooze          Level = 3 // protocol.SettleSnooze
	LevelAnyLease        Level = 3 // protocol.AnyLease
	LevelJobIndex        Level = 3 // the stored index of jobs
	LevelSharedLetters   Level = 3 // removing a dead letter from both SQS and millrace dlq

	LevelSharedRates Level = 4 // no new command: the partitions of a queue draw on one token bucket
	LevelJobControl  Level = 4 // MESSAGE_CANCEL
)

// LevelShareGroups allows Kafka's share groups and group configs. They need no new command.
const LevelShareGroups Level = 4

// LevelAtomicRedrives allows frames for one subscription in a transaction. An older target would store them again.
const LevelAtomicRedrives Level = 4

// LevelSharedPriorities allows checkpoints that store the priorities of a partition once for all of its queues.
const LevelSharedPriorities Level = 5

// LevelLZ4 allows LZ4 frames in logs.
const LevelLZ4 Level = 4

// LevelKafkaBatches allows Kafka frames in logs.
const LevelKafkaBatches Level = 5

// LevelUnderscores allows topic names with a leading underscore.
const LevelUnderscores Level = 4

// LevelBackfills allows a checkpoint while a new queue is still reading the older messages.
const LevelBackfills Level = 5

// LevelThinning allows the removal of settled messages that follow an unsettled one, which release 0.5.0 keeps.
const LevelThinning Level = 5

// LevelOpenTransactions allows TXN_BEGIN, TXN_PENDING and TXN_END records. Release 0.5.0 would deliver aborted messages.
const LevelOpenTransactions Level = 5

// LevelChunks allows checkpoints and metadata snapshots that are stored in chunks.
const LevelChunks Level = 5

// LevelAttempts allows Command.Attempt and Command.Supersede.
const LevelAttempts Level = 5

// LevelAccessEdits allows edits after the table of users and rules, in the metadata and in the file ACCESS.
const LevelAccessEdits Level = 5

// LevelClosedProducers allows PRODUCER records that remove their producer.
const LevelClosedProducers Level = 5

// LevelTraceIndex allows the index of traces in checkpoints.
const LevelTraceIndex Level = 5

// LevelManySchedules allows more than 1,000 recurring schedules in a topic.
const LevelManySchedules Level = 5

// LevelReclaim allows the leases of package queueing. Release 0.5.0 would release their messages as unstarted when the
// consumer reconnects.
const LevelReclaim Level = 5

// LevelFlows allows transactions that end a job with a large result, successors or a batch.
const LevelFlows Level = 5

// LevelKafkaAccess allows keys for SCRAM-SHA-512, rules with Kafka's operations, and rules for certificates.
const LevelKafkaAccess Level = 6

// LevelStepPlacement addresses every step to its queue, also one that is delayed or has a key under latest.
const LevelStepPlacement Level = 6

// LevelDeadSteps allows DEAD_STEPS records, through which redriven steps return to their flows.
const LevelDeadSteps Level = 6

// LevelFilters allows queues with a filter, and FILTER records.
const LevelFilters Level = 6

// LevelRewinds allows REWIND records, and the checkpoint section of rewinds and histories.
const LevelRewinds Level = 7

// LevelNamedRedrives allows redriven frames that name their queue. Release 0.7.0 would take them for fired ones.
const LevelNamedRedrives Level = 7

// LevelMerging allows compaction to merge segments. Release 0.7.0 reads the result, but as a follower it cannot adopt it.
const LevelMerging Level = 7

// LevelRevisions allows revisions of recurring schedules, and AlterSubscription.Revision.
const LevelRevisions Level = 7

// LevelEmittedEvents allows runs and transactions between nodes to say that a handler has emitted their messages.
const LevelEmittedEvents Level = 7

// LevelLongFilters allows the filters for which match.IsLong is true.
const LevelLongFilters Level = 7

// LevelFilterConfirmation allows Subscription.Unconfirmed and Command.ConfirmFilter.
const LevelFilterConfirmation Level = 7

// LevelBacklogFilter allows FILTER records about messages that a queue already has. Release 0.7.0 expects ascending ranges.
const LevelBacklogFilter Level = 7

// LevelRewindExits allows REWIND records that withdraw a rewind, a replay that begins while dead letters wait, and the
// checkpoint section of what a replay has taken over. Release 0.8.0 would run the jobs of those letters again.
const LevelRewindExits Level = 8

// LevelSavedBacklogs allows the checkpoint section of the jobs that a narrowed filter has yet to examine. Release 0.9.0
// refuses that section.
const LevelSavedBacklogs Level = 9

// LevelSharedInFlight makes max_in_flight one limit for all partitions. Release 0.9.0 cannot say how many slots it has.
const LevelSharedInFlight Level = 9

// LevelHeadersInIDs makes a message's headers part of what is remembered with its ID. Release 0.9.0 would take every
// repeat of such a message for a conflict.
const LevelHeadersInIDs Level = 9

// LevelHiddenFromReaders marks a frame for one queue, so that readers skip it and it replaces no value in a compacted
// topic. Release 0.9.0 would give a frame with that mark to every queue.
const LevelHiddenFromReaders Level = 9

// AssumedLevel is the level of a node or a data directory of which no level is recorded. It is never raised.
const AssumedLevel = releases.AssumedLevel

// BaseLevel is the lowest level of a running broker. Only later features need a gate.
const BaseLevel = releases.BaseLevel

// CurrentLevel is the level of this build, and of the features that no release has. It rises with each release, so it
// must not gate a feature.
var CurrentLevel = releases.Latest().Level + 1

// HoldLevel translates the setting upgrade.hold, which names the release that the data must stay readable for, into
// that release's level. It returns 0 for the empty string, and an error for a release at which an upgrade cannot be
// held.
func HoldLevel(release string) (Level, error) {
	if release == "" {
		return 0, nil
	}
	if r, ok := releases.Find(release); ok && r.Level >= BaseLevel {
		return r.Level, nil
	}
	return 0, fmt.Errorf("an upgrade can be held only at release %s, not at %q", strings.Join(releases.Holdable(), " or "), release)
}

// HoldAt returns the value of upgrade.hold that keeps a broker at a level, or as near to it as a broker can be.
func HoldAt(level Level) string {
	if level >= CurrentLevel {
		return ""
	}
	return releases.At(max(level, BaseLevel)).Version
}

// LevelPrincipals allows user names beyond 100 of the characters A-Z a-z 0-9 . _ - @.
const LevelPrincipals Level = 7

// LevelRevocations allows rules that revoke a certificate by its fingerprint. Release 0.7.0 would not enforce them.
const LevelRevocations Level = 7

// UserLevel returns the lowest level at which every node accepts a user name. Older releases allow only short names of
// plain characters, so a name such as a certificate's subject needs LevelPrincipals.
func UserLevel(name string) Level {
	const plain = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-@"
	if len(name) > access.MaxUserName || strings.Trim(name, plain) != "" {
		return LevelPrincipals
	}
	return 0
}

// LevelExtendedRules allows accesswire.FormatExtended, rules with a host, and Kafka's operations that a resource does not have.
const LevelExtendedRules Level = 7

// RulesLevel returns the lowest level that can store each of the rules.
func RulesLevel(rules []access.Rule) (level Level) {
	for i := range rules {
		level = max(level, RuleLevel(&rules[i]))
	}
	return level
}

// RuleLevel returns the lowest level of the cluster at which every node understands an access rule. During an upgrade,
// a rule that needs a higher level is refused.
func RuleLevel(r *access.Rule) Level {
	foreignOperations := r.Rights &^ (access.KafkaACL | access.KafkaAll | r.Resource.KafkaOperations())
	switch {
	case r.Host != "", r.Rights&access.KafkaACL != 0 && foreignOperations != 0:
		return LevelExtendedRules
	case UserLevel(r.Name) > 0:
		return LevelPrincipals
	case r.Resource == access.ResourceCertificate && r.Deny && strings.HasPrefix(r.Pattern, clientcert.FingerprintPrefix):
		return LevelRevocations
	case r.Resource == access.ResourceCertificate, r.Rights&access.KafkaACL != 0:
		return LevelKafkaAccess
	case r.Resource == access.ResourceTransaction:
		return LevelOpenTransactions
	}
	return 0
}
