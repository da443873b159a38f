package settingrules

// A narrower filter ends the waiting jobs that do not match, which takes the right of a purge. A worker without that right
// must still be able to deploy its filter, so its change applies only to later messages.

// KeepsBacklog is the label of a queue whose filter was last narrowed by a user who may not remove its jobs.
const KeepsBacklog = "millrace.keeps-backlog"
