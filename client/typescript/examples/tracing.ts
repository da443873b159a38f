import { context, propagation, ROOT_CONTEXT, type Span, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';
import { type Hook, Release, Snooze } from 'millrace-client';

const tracer = trace.getTracer('millrace');

async function record(span: Span, next: () => Promise<unknown>): Promise<void> {
  try {
    await next();
  } catch (error) {
    const postponed = error instanceof Snooze || error instanceof Release;
    if (!postponed) span.setStatus({ code: SpanStatusCode.ERROR, message: String(error) });
    throw error;
  } finally {
    span.end();
  }
}

export const tracing: Hook = {
  publish(topic, messages, next) {
    return tracer.startActiveSpan(`send ${topic}`, { kind: SpanKind.PRODUCER }, span => {
      for (const message of messages) propagation.inject(context.active(), message.headers);
      return record(span, next);
    });
  },
  job(job, next) {
    const texts = Object.entries(job.headers).filter(([, value]) => typeof value === 'string');
    const parent = propagation.extract(ROOT_CONTEXT, Object.fromEntries(texts));
    return tracer.startActiveSpan(`process ${job.topic}`, { kind: SpanKind.CONSUMER }, parent, span => record(span, next));
  },
};
