// Keeps the order of each key's messages, although a topic has several requests at a time.

/** A batch, or all batches of a publishMany. */
export class Turn {
  readonly keys: string[] = [];
  /** The ends of the turns that have earlier messages with its keys. */
  readonly after = new Set<Promise<void>>();
  readonly end = Promise.withResolvers<undefined>();
  /** It has stopped waiting, so it can take no message that would have to. */
  begun = false;

  async begin(): Promise<void> {
    for (const earlier of this.after) await earlier; // this also visits those that are added meanwhile
    this.after.clear();
    this.begun = true;
  }
}

export class KeyOrder {
  /** The unfinished turn that has the latest message of each key. */
  readonly #latest = new Map<string, Turn>();

  latest(key: string): Turn | undefined {
    return this.#latest.get(key);
  }

  add(turn: Turn, key: string): void {
    const earlier = this.#latest.get(key);
    if (earlier === turn) return;
    if (earlier) turn.after.add(earlier.end.promise);
    turn.keys.push(key);
    this.#latest.set(key, turn);
  }

  async finish(turn: Turn): Promise<void> {
    if (!turn.begun) await turn.begin(); // it was aborted, and later turns wait only for this one
    for (const key of turn.keys) {
      if (this.#latest.get(key) === turn) this.#latest.delete(key);
    }
    turn.end.resolve(undefined);
  }
}
