/** The result or the preview of a rewind. */
export interface Rewound {
  /** The finished messages from the position on. The queue's filter can keep some of them from running again. */
  messages: number;
  partitions: RewoundPartition[];
}

export interface RewoundPartition {
  partition: number;
  /** The first offset of the replay. */
  from: number;
  messages: number;
  /** The replay begins at the oldest retained message, and earlier ones were removed. */
  truncated?: boolean;
}
