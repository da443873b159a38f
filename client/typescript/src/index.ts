export * from './client.js';
export { Dead, MillraceError, Release, RetryIn, Snooze, UnknownOutcomeError } from './errors.js';
export type { ClientOptions, Logger, Method } from './http.js';
export type { Content, Job, Message, Page, Position, Priority, Published, Status } from './message.js';
export type { Handler, WorkOptions } from './worker.js';
