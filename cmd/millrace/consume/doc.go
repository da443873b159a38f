// Package consume implements the consume command: it reads a topic, alone, as a member of a group, or as a worker of a
// queue.
//
// A group does not retry a failed --exec command. No later message may be committed, and skipping the message would
// lose it, so attempts and dead letters need a queue.
//
// A watchdog shell ends the commands of a killed worker. PR_SET_PDEATHSIG would not reach a command's children, and a
// cgroup needs privileges.
package consume
