/** Refuses options that are left over, so that `delay` for `delayMs` is not ignored in JavaScript. */
export function refuseUnknown(options: object): void {
  const names = Object.keys(options);
  if (names.length > 0) throw new TypeError(`unknown option: ${names.join(', ')}`);
}
