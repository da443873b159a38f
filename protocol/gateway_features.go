package protocol

// FeatureTopicLabels in the reply to HELLO means that the broker answers TOPIC_DEFINE, TOPIC_REDEFINE, TOPIC_LABELS and
// TOPIC_REPLICAS.
const FeatureTopicLabels uint64 = 1 << 24

// FeatureUserThrottle in the reply to HELLO means that failed logins count for each user, and never stop a valid token.
const FeatureUserThrottle uint64 = 1 << 25
