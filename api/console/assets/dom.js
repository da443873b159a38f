// Elements and the components that all pages share. Strings become text nodes; nothing is parsed as markup.

// Control characters and bidirectional overrides could hide or reorder text, so they are shown as escapes.
const invisible = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff]/g;
const visible = text => text.replace(invisible, c => `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`);

const nodes = children => children.flat(Infinity).filter(c => c || c === 0).map(c => (c instanceof Node ? c : visible(String(c))));

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name.slice(2), value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...nodes(children));
  return element;
}

// h makes an element from "tag.class.class". A function as the attribute onclick, for example, is a listener.
export function h(selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  return build(element, attributes, children);
}

export const svg = (tag, attributes, ...children) => build(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);

// fill replaces an element's content and keeps the keyboard focus at the same position in it.
export function fill(element, ...children) {
  const focusable = () => [...element.querySelectorAll('a, button, input, select')];
  const focused = focusable().indexOf(document.activeElement);
  element.replaceChildren(...nodes(children));
  focusable()[focused]?.focus({ preventScroll: true });
  return element;
}

export const link = (href, ...text) => h('a', { href: `#${href}` }, text);
export const mono = text => h('span.mono', {}, text);
export const muted = text => h('span.muted', {}, text);
export const badge = (text, tone = '') => h(`span.badge.${tone}`, {}, text);
export const note = (text, tone = '') => h(`p.note.${tone}`, { role: tone === 'bad' ? 'alert' : undefined }, text);
export const empty = text => h('p.empty', {}, text);
export const actions = (...buttons) => h('div.actions', {}, buttons);
export const stack = (...children) => h('div.stack', {}, children);

export const card = (title, body, ...extras) => h('section.card', {}, title && h('header', {}, h('h2', {}, title), actions(extras)), body);

export const heading = (title, crumbs = [], ...buttons) =>
  h('div.heading', {}, h('div', {}, h('div.crumbs', {}, crumbs.map(c => [c, ' / '])), h('h1', {}, title)), actions(buttons));

// tiles shows [label, value, tone] entries as headline figures.
export const tiles = (...entries) =>
  h('dl.tiles', {}, entries.map(([label, value, tone]) => h(`div.${tone || ''}`, {}, h('dt', {}, label), h('dd', {}, value))));

// facts lists the [label, value] entries that have a value.
export const facts = entries =>
  h('dl.facts', {}, entries.filter(([, value]) => value || value === 0).map(([label, value]) => [h('dt', {}, label), h('dd', {}, value)]));

// tabs shows [label, href, current] entries.
export const tabs = entries =>
  h('nav.tabs', { 'aria-label': 'Views' }, entries.map(([label, href, current]) => h('a', { href: `#${href}`, 'aria-current': current && 'page' }, label)));

// tableRow has one cell for each [title, cell, class] of columns. With detail, a button opens a row below it.
export function tableRow(columns, item, detail) {
  let opened;
  const toggle = event => {
    if (opened) opened = void opened.remove();
    else row.after((opened = h('tr.detail', {}, h('td', { colspan: columns.length + 1 }, detail(item)))));
    event.target.setAttribute('aria-expanded', String(Boolean(opened)));
  };
  const row = h('tr', {},
    detail && h('td', {}, h('button.toggle', { type: 'button', 'aria-label': 'Details', 'aria-expanded': 'false', onclick: toggle })),
    columns.map(([title, cell, kind = '']) => h(`td.${kind}`, { 'data-label': typeof title === 'string' && title !== '' && title }, cell(item))));
  return row;
}

// revealCutText makes the whole text of a cell its tooltip, if the cell is too narrow for it.
function revealCutText({ target }) {
  const cell = target.closest('td, .line');
  if (cell && cell.scrollWidth > cell.clientWidth) cell.title = cell.textContent;
}

// table shows items, or the text none if there are no items and it is given.
export function table(columns, items, none, detail) {
  if (items.length === 0 && none) return empty(none);
  const head = h('tr', {}, detail && h('th', { 'aria-label': 'Details' }), columns.map(([title, , kind = '']) => h(`th.${kind}`, { scope: 'col' }, title)));
  const body = h('tbody', { onmouseover: revealCutText }, items.map(item => tableRow(columns, item, detail)));
  return h('div.scroll', {}, h('table', {}, h('thead', {}, head), body));
}

// field is a labelled input. multiline makes it a text area, and choices a select of [value, text, disabled] entries.
export function field(label, name, { value = '', choices, multiline, help, ...attributes } = {}) {
  const control = h(choices ? 'select' : multiline ? 'textarea' : 'input', { name: controlName(name), autocomplete: 'off', ...attributes },
    choices?.map(c => [c].flat()).map(([choice, text = choice, disabled]) => h('option', { value: choice, disabled }, text)));
  if (value !== '' || !choices) control.value = value ?? '';
  if (multiline) keepLineEnds(control, value ?? '');
  return h('label.field', {}, h('span', {}, label), control, help && h('small', {}, help));
}

const exactTexts = new WeakMap();

// A text area turns every line end into LF. keepLineEnds applies each edit to the original text instead, in which a
// new line ends as the first one does.
function keepLineEnds(area, original) {
  if (!original.includes('\r')) return;
  const lineEnd = /\r\n?|\n/.exec(original)?.[0] ?? '\n';
  const split = text => text.match(/\r\n|[^]/g) ?? [];
  let units = split(original); // one for each character of the text area
  const update = () => {
    const edited = split(area.value);
    const same = (unit, shown) => shown === (unit[0] === '\r' ? '\n' : unit);
    const shorter = Math.min(units.length, edited.length);
    let head = 0, tail = 0;
    while (head < shorter && same(units[head], edited[head])) head++;
    while (head + tail < shorter && same(units.at(-1 - tail), edited.at(-1 - tail))) tail++;
    const inserted = edited.slice(head, edited.length - tail).map(c => (c === '\n' ? lineEnd : c));
    units = units.slice(0, head).concat(inserted, units.slice(units.length - tail));
    return units.join('');
  };
  area.addEventListener('input', update);
  exactTexts.set(area, update);
}

// valueOf is the text of a control, with the line ends that it was given.
export const valueOf = control => exactTexts.get(control)?.() ?? control.value;

// A control is a property of its form, so one named contains would hide the method form.contains.
const controlName = name => (name === 'contains' ? 'substring' : name);
const fieldName = name => (name === 'substring' ? 'contains' : name);

export const formValues = form => Object.fromEntries([...new FormData(form)].map(([name, value]) =>
  [fieldName(name), exactTexts.get(form.elements.namedItem(name))?.() ?? value]));

const maxNotices = 3;

// notify shows the result of an action. Its time runs only once the tab is visible.
export function notify(text, tone = 'good') {
  const notice = note(text, tone);
  const notices = document.getElementById('notices');
  notices.append(notice);
  if (notices.children.length > maxNotices) (notices.querySelector('.good:not(:last-child)') ?? notices.firstChild).remove();
  const expire = () => setTimeout(() => notice.remove(), tone === 'good' ? 6000 : 20_000);
  if (document.hidden) document.addEventListener('visibilitychange', expire, { once: true });
  else expire();
}

// The second click of a double click would repeat an action, or hit the button that has appeared under the pointer.
const isRepeatedClick = event => event.detail > 1;

// running has the button of each action that is under way, by its label, since a live region replaces its buttons.
const running = new Map();

// button runs an action and shows its error. If denied names a right that the user lacks, the button is disabled.
export function button(label, action, { kind = '', denied } = {}) {
  const onclick = async event => {
    if (isRepeatedClick(event) || running.get(label) === element) return;
    if (running.has(label)) return notify(`"${label}" is still under way.`, 'warn');
    running.set(label, element);
    element.ariaDisabled = 'true'; // a disabled button would lose the keyboard focus
    try {
      await action();
    } catch (error) {
      if (error.name !== 'AbortError') notify(error.message, 'bad'); // a read ends when the user leaves its page
    } finally {
      running.delete(label);
      element.ariaDisabled = null;
    }
  };
  const title = denied && `You need the right "${denied}".`;
  const element = h(`button.${kind}`, { type: 'button', disabled: Boolean(denied), title, onclick }, label);
  return element;
}

// copyButton puts text() on the clipboard. Browsers offer navigator.clipboard only with HTTPS and on localhost.
export function copyButton(label, text) {
  const copyByCommand = () => {
    const put = event => {
      event.clipboardData.setData('text/plain', text());
      event.preventDefault();
    };
    addEventListener('copy', put);
    const copied = document.execCommand('copy');
    removeEventListener('copy', put);
    if (!copied) throw new Error('The browser does not allow copying.');
  };
  return button(label, async () => {
    await (navigator.clipboard ? navigator.clipboard.writeText(text()) : copyByCommand());
    notify('Copied to the clipboard.');
  }, { kind: 'small' });
}

// ask shows a dialog. submit gets the form's values; an error that it throws is shown, and the dialog stays open.
// While submit runs, nothing closes the dialog, because a request that was sent cannot be taken back.
// A readOnly dialog changes nothing, so it can always be closed. That aborts the signal which submit also gets.
// ask resolves to the result of submit, or to undefined if the user cancels.
export function ask({ title, body, confirm, dismiss = 'Cancel', danger, readOnly, submit }) {
  const { promise, resolve } = Promise.withResolvers();
  const lifetime = new AbortController();
  const finish = result => {
    lifetime.abort();
    dialog.close();
    dialog.remove();
    resolve(result);
  };
  const keepOpen = event => cancel.disabled && event.preventDefault();
  const setWaiting = waiting => {
    controls.disabled = accept.disabled = waiting;
    cancel.disabled = waiting && !readOnly;
    progress.textContent = waiting ? 'Waiting for the broker…' : '';
    if (waiting) addEventListener('beforeunload', keepOpen);
    else removeEventListener('beforeunload', keepOpen);
  };
  const onsubmit = async event => {
    event.preventDefault();
    if (controls.disabled) return;
    const values = formValues(event.target); // disabled controls have no values
    const focused = document.activeElement;
    fill(failure);
    setWaiting(true);
    try {
      const result = await submit(values, lifetime.signal);
      setWaiting(false);
      finish(result ?? true);
    } catch (error) {
      setWaiting(false);
      fill(failure, note(error.message, 'bad'));
      focused.focus();
      failure.scrollIntoView({ block: 'nearest' });
    }
  };
  // A second Escape and a change of the page close a dialog without asking.
  const onclose = () => (cancel.disabled ? dialog.showModal() : finish());

  const failure = stack();
  const progress = h('span.muted', { role: 'status' });
  const cancel = h('button', { type: 'button', autofocus: danger, onclick: e => isRepeatedClick(e) || finish() }, dismiss);
  const accept = h(danger ? 'button.danger' : 'button.primary',
    { type: 'submit', onclick: e => isRepeatedClick(e) && e.preventDefault() }, confirm);
  const controls = h('fieldset.stack', {}, h('h2', {}, title), body, failure);
  const form = h('form.stack', { onsubmit }, controls, actions(progress, cancel, accept));
  const dialog = h('dialog', { 'aria-label': title, oncancel: keepOpen, onclose }, form);
  document.body.append(dialog);
  dialog.showModal();
  return promise;
}
