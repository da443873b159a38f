// Tracing with OpenTelemetry, as millrace-client/tracing. No other module may import it, because its dependency is optional.
import type { Attributes, Context, Link, Span, SpanContext } from '@opentelemetry/api';
import { context, createContextKey, isSpanContextValid, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';

import { MillraceError, Release, Snooze } from './errors.js';
import type { Hook } from './hook.js';
import { type Content, type NewMessage, toBytes } from './message.js';

/** The ID of the span in the running job's headers. */
const JOB_CREATION = createContextKey('millrace.job_creation');

function text(value: string | Uint8Array | undefined): string | undefined {
  return value === undefined || typeof value === 'string' ? value : toBytes(value).toString();
}

function extract(headers: Content['headers'] = {}): Context {
  return propagation.extract(ROOT_CONTEXT, headers, { keys: Object.keys, get: (_, name) => text(headers[name]) });
}

function spanIn(extracted: Context): SpanContext | undefined {
  const found = trace.getSpanContext(extracted);
  return found && isSpanContextValid(found) ? found : undefined;
}

/** Headers that a handler has copied from its job do not count, so that the message becomes the job's child. */
function storedContext(message: NewMessage): SpanContext | undefined {
  const stored = spanIn(extract(message.headers));
  const isCopied = stored?.spanId === context.active().getValue(JOB_CREATION);
  return isCopied ? undefined : stored;
}

function recordFailure(span: Span, error: unknown): void {
  const type = error instanceof Error ? error.constructor.name : '_OTHER';
  span.setAttribute('error.type', error instanceof MillraceError ? error.code : type);
  span.setStatus({ code: SpanStatusCode.ERROR, message: error instanceof Error ? error.message : undefined });
  if (error instanceof Error) span.recordException(error);
}

interface SpanOptions {
  kind: SpanKind;
  attributes: Attributes;
  links: Link[];
  parent: Context;
}

async function inSpan(operation: string, topic: string, options: SpanOptions, action: () => Promise<unknown>): Promise<void> {
  const { kind, links, parent } = options;
  const attributes = {
    'messaging.system': 'millrace',
    'messaging.operation.name': operation,
    'messaging.operation.type': operation,
    'messaging.destination.name': topic,
    ...options.attributes,
  };
  await trace.getTracer('millrace').startActiveSpan(`${operation} ${topic}`, { kind, attributes, links }, parent, async span => {
    try {
      await action();
    } catch (error) {
      const isPostponed = error instanceof Snooze || error instanceof Release;
      if (!isPostponed) recordFailure(span, error);
      throw error;
    } finally {
      span.end();
    }
  });
}

/**
 * Records a span for each publish and each run of a handler, and carries the trace in the message's headers. The spans
 * follow the semantic conventions for messaging, and use the global tracer provider and propagator.
 *
 * A message that already has a trace context keeps it. A snooze or a release is not an error.
 */
export const tracing: Required<Hook> = {
  publish(topic, messages, next) {
    const links: Link[] = [];
    const untraced: NewMessage[] = [];
    for (const message of messages) {
      const stored = storedContext(message);
      if (stored) links.push({ context: stored });
      else untraced.push(message);
    }
    const attributes = messages.length === 1 ? { 'messaging.message.id': messages[0]?.id } : { 'messaging.batch.message_count': messages.length };
    // By the conventions, a span is a producer only if consumers will refer to it.
    const kind = untraced.length > 0 ? SpanKind.PRODUCER : SpanKind.CLIENT;
    return inSpan('send', topic, { kind, attributes, links, parent: context.active() }, () => {
      for (const message of untraced) {
        message.headers ??= {};
        propagation.inject(context.active(), message.headers);
      }
      return next();
    });
  },

  job(job, next) {
    const extracted = extract(job.headers);
    const creation = spanIn(extracted);
    const attributes = {
      'messaging.destination.subscription.name': job.queue,
      'messaging.destination.partition.id': String(job.partition),
      'messaging.message.id': text(job.headers['x-message-id']),
      'messaging.millrace.offset': job.offset,
      'messaging.millrace.attempt': job.attempt,
      'messaging.millrace.task': text(job.headers['x-job-type']),
    };
    const links = creation ? [{ context: creation }] : [];
    const parent = extracted.setValue(JOB_CREATION, creation?.spanId);
    return inSpan('process', job.topic, { kind: SpanKind.CONSUMER, attributes, links, parent }, next);
  },
};
