/** Runs a limited number of tasks at a time, in the order of their arrival. */
export class Limiter {
  readonly #waiting: (() => void)[] = [];
  #running = 0;

  constructor(private readonly limit: number) {}

  get full(): boolean {
    return this.#running === this.limit;
  }

  async run<T>(task: () => Promise<T>): Promise<T> {
    if (this.full) await new Promise<void>(resolve => this.#waiting.push(resolve));
    else this.#running++;
    try {
      return await task();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.#running--;
    }
  }
}
