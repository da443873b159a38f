package meta

// LevelSharedInFlight makes max_in_flight one limit for all partitions. Release 0.9.0 cannot say how many slots it has.
const LevelSharedInFlight Level = 9

// LevelHeadersInIDs makes a message's headers part of what is remembered with its ID. Release 0.9.0 would take every
// repeat of such a message for a conflict.
const LevelHeadersInIDs Level = 9
