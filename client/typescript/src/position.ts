/** Where a message is. A delayed one has a ticket instead of an offset. */
export interface Position {
  partition: number;
  offset?: number;
  ticket?: number;
  /** Tells the topic from a later one with the same name. In decimal, or in hexadecimal from the command line. */
  topicId?: string;
}

export interface Published extends Position {
  duplicate: boolean;
  cancelled: boolean;
}
