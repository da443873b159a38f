// Code generated from internal/protocol/settings by make generate. DO NOT EDIT.

export const DURATION_SETTINGS: readonly string[] = [
  'visibility',
  'backoff_min',
  'backoff_max',
  'disconnect_timeout',
  'quiet',
];
