package settingrules

// KeepsBacklog is the label of a queue whose filter has narrowed. It says whether the waiting jobs that do not match may
// be discarded, and only the broker sets it.
const KeepsBacklog = "millrace.keeps-backlog"
