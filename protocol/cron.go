package protocol

// CronOwner is a flag of the header of CRON_PUT, CRON_LIST and CRON_PAUSE: in the reply, the headers of a schedule that
// has an owner begin with x-cron-owner, which names that user, and its expression ends with a space.
const CronOwner uint16 = 1 << 0
