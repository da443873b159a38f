// What a handler returns to continue its job with others, or to end it with events.
import { Dead, isTooLarge, recognizeCopies } from './errors.js';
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

/**
 * Runs the parts, and then the callback, which finds their statuses in `job.parts`. If a part is dead or has expired, the
 * callback becomes a dead letter, unless `allowFailedParts` is set.
 */
export class Batch<PartValue = unknown, CallbackValue = unknown> {
  readonly parts: Part<PartValue>[];
  readonly callback: Callback<CallbackValue>;

  constructor(
    parts: Iterable<Part<PartValue>>,
    callback: Callback<CallbackValue>,
    { allowFailedParts = false }: { allowFailedParts?: boolean } = {},
  ) {
    this.parts = [...parts];
    this.callback = callback;
    if (allowFailedParts) this.callback = { ...callback, headers: { ...callback.headers, 'x-allow-failed-parts': 'yes' } };
  }
}

/** A message for `Emit`. It has the options of `publish` except `id`, and by default the topic of the job. */
export type EmittedEvent<Value = unknown> = Omit<Step<Value>, 'queue'>;

/** Ends the job, and publishes events exactly once with its ack. They reach every queue whose filter wants them. */
export class Emit<Value = unknown> {
  readonly events: EmittedEvent<Value>[];

  constructor(...events: EmittedEvent<Value>[]) {
    this.events = events;
  }
}

// The flow of another copy of the package would otherwise be stored as a result, and its steps would be lost.
recognizeCopies({ Then, Batch, Emit });

export type Flow = Then | Batch | Emit;

export function isFlow(result: unknown): result is Flow {
  return result instanceof Then || result instanceof Batch || result instanceof Emit;
}

/** Throws Dead if a value contains a flow. It would be stored as JSON and never run, and no retry cures that. */
export function refuseFlowsIn(value: unknown): void {
  if (!isObject(value)) return;
  const found = new Set([value]); // the loop also visits what it adds
  for (const object of found) {
    if (object instanceof Emit) throw new Dead('events inside another value are not published; return only new Emit(...events)');
    if (isFlow(object)) {
      throw new Dead('a flow inside another value does not run; return only one: new Then(step, { also }) or new Batch(parts, callback)');
    }
    for (const member of membersOf(object)) {
      if (isObject(member)) found.add(member);
    }
  }
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}

function membersOf(object: object): Iterable<unknown> {
  if (object instanceof Map || object instanceof Set) return object;
  const hasOwnEncoding = ArrayBuffer.isView(object) || 'toJSON' in object;
  return hasOwnEncoding ? [] : Object.values(object as Record<string, unknown>);
}

/** The job's handle follows the last one. */
export function stepsOf(flow: Flow): Step[] {
  if (flow instanceof Emit) return flow.events;
  return flow instanceof Batch ? [...flow.parts, flow.callback] : [...flow.also, flow.step];
}

/** Returns a flow of the same kind with other steps, which are in the order of `stepsOf`. */
export function withSteps(flow: Flow, steps: Step[]): Flow {
  if (flow instanceof Emit) return new Emit(...steps);
  const others = steps.slice(0, -1);
  const last = steps.at(-1) as Step;
  return flow instanceof Batch ? new Batch(others, last) : new Then(last, { also: others });
}

const STEP_FIELDS = ['value', 'topic', 'queue'];

function encodeStep(step: Step): string {
  const { topic, queue, value } = step;
  refuseFlowsIn(value);
  let line: string;
  try {
    line = encodeMessage(value, step, STEP_FIELDS);
  } catch (error) {
    throw isTooLarge(error) ? new Dead(`the flow was refused: ${error.message}`) : error; // no attempt can cure it
  }
  if (topic === undefined && queue === undefined) return line;
  return `${line.slice(0, -1)},${JSON.stringify({ topic, queue }).slice(1)}`;
}

/** Returns the member "then", "batch" or "publish" of an ack, as JSON. */
export function encodeFlow(flow: Flow): string {
  const steps = stepsOf(flow).map(encodeStep);
  if (flow instanceof Emit) return `"publish":[${steps.join()}]`;
  if (flow instanceof Then) return `"then":[${steps.join()}]`;
  const callback = steps.pop() as string;
  return `"batch":{"parts":[${steps.join()}],"callback":${callback}}`;
}
