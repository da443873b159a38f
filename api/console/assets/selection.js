// Selection is the checked rows of a list. It outlives the redrawing of a live region.
import { h } from './dom.js';

export class Selection {
  #checked = new Set();
  #shown = [];
  #bar;
  #idOf;

  constructor(idOf) { this.#idOf = idOf; }

  get ids() { return [...this.#checked]; }

  clear() { this.#set(this.ids, false); }

  // column is the table column for items. Rows that are gone are no longer selected.
  column(items) {
    this.#shown = items.map(this.#idOf);
    this.#checked = new Set(this.#shown.filter(id => this.#checked.has(id)));
    const box = (ids, label, value) => h('input', { type: 'checkbox', 'aria-label': label, value,
      checked: ids.every(id => this.#checked.has(id)), onchange: event => this.#set(ids, event.target.checked) });
    return [box(this.#shown, 'Select all on this page', ''), item => box([this.#idOf(item)], `Select ${this.#idOf(item)}`, this.#idOf(item)), 'check'];
  }

  // bar holds the buttons that act on the selection, which are disabled while it is empty. Call it after column.
  bar(...buttons) {
    this.#bar = h('fieldset.actions.selection', {}, h('output.muted'), buttons);
    this.#describe();
    return this.#bar;
  }

  #describe() {
    this.#bar.disabled = this.#checked.size === 0;
    this.#bar.firstChild.textContent = `${this.#checked.size} selected`;
  }

  #set(ids, checked) {
    for (const id of ids) this.#checked[checked ? 'add' : 'delete'](id);
    for (const box of this.#bar.closest('.card').querySelectorAll('.check input')) {
      box.checked = box.value ? this.#checked.has(box.value) : this.#checked.size === this.#shown.length;
    }
    this.#describe();
  }
}
