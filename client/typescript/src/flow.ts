// What a handler returns to continue its job with others.
import { recognizeCopies } from './errors.js';
import { encodeMessage, type MessageOptions } from './message.js';

/** A job of a flow. It has the options of `publish` except `id`, and by default the topic and queue of its parent. */
export interface Step<Value = unknown> extends Omit<MessageOptions, 'id'> {
  value: Value;
  topic?: string;
  queue?: string;
}

/** A part runs at once, in the queue of its parent. */
export type Part<Value = unknown> = Omit<Step<Value>, 'topic' | 'queue' | 'delayMs'>;

/** A callback cannot expire either, because it must run. */
export type Callback<Value = unknown> = Omit<Part<Value>, 'ttlMs'>;

/** Continues the job with `step`, which its handle follows. The steps in `also` start too, but are not awaited. */
export class Then<Value = unknown> {
  readonly also: Step[];

  constructor(readonly step: Step<Value>, { also = [] }: { also?: Iterable<Step> } = {}) {
    this.also = [...also];
  }
}

/** Runs the parts, and when all have ended in any way, the callback. That finds their statuses in `job.parts`. */
export class Batch<PartValue = unknown, CallbackValue = unknown> {
  readonly parts: Part<PartValue>[];

  constructor(parts: Iterable<Part<PartValue>>, readonly callback: Callback<CallbackValue>) {
    this.parts = [...parts];
  }
}

// The flow of another copy of the package would otherwise be stored as a result, and its steps would be lost.
recognizeCopies({ Then, Batch });

export type Flow = Then | Batch;

export function isFlow(result: unknown): result is Flow {
  return result instanceof Then || result instanceof Batch;
}

/** The job's handle follows the last one. */
export function stepsOf(flow: Flow): Step[] {
  return flow instanceof Batch ? [...flow.parts, flow.callback] : [...flow.also, flow.step];
}

/** Returns a flow of the same kind with other steps, which are in the order of `stepsOf`. */
export function withSteps(flow: Flow, steps: Step[]): Flow {
  const others = steps.slice(0, -1);
  const last = steps.at(-1) as Step;
  return flow instanceof Batch ? new Batch(others, last) : new Then(last, { also: others });
}

const STEP_FIELDS = ['value', 'topic', 'queue'];

function encodeStep(step: Step): string {
  const { topic, queue, value } = step;
  const { line } = encodeMessage(value, step, STEP_FIELDS);
  if (topic === undefined && queue === undefined) return line;
  return `${line.slice(0, -1)},${JSON.stringify({ topic, queue }).slice(1)}`;
}

/** Returns the member "then" or "batch" of an ack, as JSON. */
export function encodeFlow(flow: Flow): string {
  const steps = stepsOf(flow).map(encodeStep);
  if (flow instanceof Then) return `"then":[${steps.join()}]`;
  const callback = steps.pop() as string;
  return `"batch":{"parts":[${steps.join()}],"callback":${callback}}`;
}
