// Decides whether a job whose settlement a limit has refused waits or is snoozed. The Go and Python workers use the same values.

/** How long jobs wait at a limit that accepts none of them. */
const WAIT_MS = 5000;
/** How often they do so while that lasts. */
const WAIT_EVERY_MS = 30_000;
/** How long one job waits at a limit that accepts others. */
const MAX_WAIT_MS = 20_000;
const MIN_DELAY_MS = 5000;
const MAX_DELAY_MS = 300_000;
/** How long a stall is remembered after its last job was due again. */
const MEMORY_MS = 60_000;
const LOG_EVERY_MS = 10_000;

/**
 * Waiting saves a run of the handler, but occupies a slot. All jobs of a worker share one wait, because with a wait for
 * each, a few refused jobs would occupy the slots for ever. A stall lasts from a refusal until a repeated settlement is accepted.
 */
export class Throttle {
  #stalledAt = 0;
  #waitFrom = 0;
  #forgetAt = 0;
  #logAt = 0;

  refused(now: number): void {
    if (now >= this.#forgetAt) {
      this.#stalledAt = now;
      this.#waitFrom = now;
    }
    if (now - this.#waitFrom >= WAIT_EVERY_MS) this.#waitFrom = now;
    this.#forgetAt = now + this.delayMs(now) + MEMORY_MS;
  }

  /** Records that a settlement succeeded after a refusal. */
  accepted(): void {
    this.#forgetAt = 0;
  }

  mayWait(firstRefusedAt: number, now: number): boolean {
    return now - this.#waitFrom < WAIT_MS && now - firstRefusedAt < MAX_WAIT_MS;
  }

  /** Returns how long to snooze a job. It is the age of the stall, so it doubles with each run of the job. */
  delayMs(now: number): number {
    return Math.min(Math.max(Math.ceil(now - this.#stalledAt), MIN_DELAY_MS), MAX_DELAY_MS);
  }

  takeLogTurn(now: number): boolean {
    if (now < this.#logAt) return false;
    this.#logAt = now + LOG_EVERY_MS;
    return true;
  }
}
