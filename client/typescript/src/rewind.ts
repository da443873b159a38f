/** The result or the preview of a rewind. */
export interface Rewound {
  /** The finished messages from the position on that match the queue's filter. It is an upper bound. */
  messages: number;
  /** The ready and retrying jobs, which start over with all their attempts. */
  waiting?: number;
  partitions: RewoundPartition[];
  /** The time that the position was understood as, if it is a time. */
  time?: Date;
}

export interface RewoundPartition {
  partition: number;
  /** The first offset of the replay. */
  from: number;
  messages: number;
  waiting?: number;
  /** The replay begins at the oldest retained message, and earlier ones were removed. */
  truncated?: boolean;
}

/** The result or the preview of withdrawing a rewind. */
export interface WithdrawnRewind {
  /** The partitions in which a rewind was still waiting for running jobs. */
  waiting: number;
  /** The finished jobs that were waiting for their replay, and will not run again. */
  messages: number;
}
