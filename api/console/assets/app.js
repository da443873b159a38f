// The router, the sidebar and the login.
import { get, send, withQuery } from './api.js';
import { actions, ask, button, field, fill, formValues, h, muted, note, stack } from './dom.js';
import { parseAddress } from './format.js';
import { clusterPage } from './pages/cluster.js';
import { deadLettersPage } from './pages/dead-letters.js';
import { groupPage, groupsPage } from './pages/groups.js';
import { jobPage } from './pages/job.js';
import { overviewPage } from './pages/overview.js';
import { queuePage, queuesPage } from './pages/queues.js';
import { schedulesPage } from './pages/schedules.js';
import { searchPage } from './pages/search.js';
import { topicPage, topicsPage } from './pages/topics.js';
import { tracePage } from './pages/trace.js';
import { View } from './view.js';

// Each route has a pattern, whose groups are the page's arguments, and the sidebar entry that it belongs to.
const routes = [
  [/^\/$/, overviewPage, '/'],
  [/^\/topics$/, topicsPage, '/topics'],
  [/^\/topics\/([^/]+)\/queues\/([^/]+)(?:\/([^/]+))?$/, queuePage, '/queues'],
  [/^\/topics\/([^/]+)(?:\/([^/]+))?$/, topicPage, '/topics'],
  [/^\/queues$/, queuesPage, '/queues'],
  [/^\/job$/, jobPage, '/queues'],
  [/^\/groups$/, groupsPage, '/groups'],
  [/^\/groups\/([^/]+)$/, groupPage, '/groups'],
  [/^\/dead-letters(?:\/([^/]+))?$/, deadLettersPage, '/dead-letters'],
  [/^\/schedules$/, schedulesPage, '/schedules'],
  [/^\/search$/, searchPage],
  [/^\/trace$/, tracePage, '/trace'],
  [/^\/cluster$/, clusterPage, '/cluster'],
];

const main = document.querySelector('main');
const element = id => document.getElementById(id);
let current;

// On a narrow screen the sidebar is a bar whose button opens the rest.
const showMenu = open => element('menu').setAttribute('aria-expanded', String(open));

function leave() {
  showMenu(false);
  current?.close();
  document.querySelectorAll('dialog').forEach(dialog => dialog.close());
}

const slowPage = 500; // ms

function showWaiting() {
  delete main.dataset.page;
  fill(main, h('p.empty', { 'aria-busy': 'true' }, 'Waiting for the broker…'));
}

async function show() {
  leave();
  const view = (current = new View(location.hash));
  const [pattern, page, section] = routes.find(([pattern]) => pattern.test(view.path)) ?? [];
  for (const a of document.querySelectorAll('aside nav a')) a.ariaCurrent = a.hash === `#${section}` ? 'page' : null;
  // The previous page must not stay under the new address while the broker is slow.
  const waiting = setTimeout(() => view.signal.aborted || main.dataset.page === view.href() || showWaiting(), slowPage);
  let account;
  try {
    showAccount((account = await view.get('/me')));
    const content = page
      ? await page(view, ...pattern.exec(view.path).slice(1).map(part => part && decodeURIComponent(part)))
      : note('There is no such page.', 'bad');
    view.signal.throwIfAborted();
    main.replaceChildren();
    fill(main, content);
  } catch (error) {
    if (view.signal.aborted) return;
    if (error.status === undefined) console.error(error);
    // A node without a quorum cannot always check a login of the cluster, but it can give one of its own.
    fill(main, note(error.message, 'bad'), !account && error.code === 'NO_QUORUM' && actions(button('Log in on this node', showLogin)));
    if (error.status === 0 || error.status >= 500) setTimeout(() => view.signal.aborted || show(), 2000);
  } finally {
    clearTimeout(waiting);
  }
  main.dataset.page = view.href();
  document.title = [main.querySelector('h1')?.textContent, 'millrace'].filter(Boolean).join(' · ');
  (main.querySelector('[autofocus]') ?? main).focus({ preventScroll: true });
}

function showAccount({ auth, user, version }) {
  fill(element('account'), h('span', {}, `Version ${version}`),
    h('span', {}, auth ? `Logged in as ${user}` : 'Authentication is off'),
    auth && button('Log out', () => send('POST', '/logout').finally(show), { kind: 'small' }));
}

const loginFields = () => [
  field('User', 'user', { autocomplete: 'username' }),
  field('Password', 'password', { type: 'password', autocomplete: 'current-password' }),
  muted('or'), field('Token', 'token', { type: 'password' }),
];

function loginForm() {
  const failure = stack();
  const onsubmit = event => {
    event.preventDefault();
    send('POST', '/login', formValues(event.target)).then(show, error => fill(failure, note(error.message, 'bad')));
  };
  return h('form.card.stack.login', { onsubmit }, h('h1', {}, 'Log in'), loginFields(),
    failure, h('button.primary', { type: 'submit' }, 'Log in'));
}

const loginRefusal = () => h('div.card.stack.login', {}, h('h1', {}, 'Logging in needs HTTPS'),
  note('Over http://, your password or token would cross the network in clear text.', 'bad'),
  h('p', {}, 'Give the broker a certificate (tls.cert and tls.key; in the Helm chart, tls.secretName), ',
    'or put a proxy with HTTPS in front of it.'),
  h('p', {}, 'Or forward the port with kubectl port-forward or ssh -L, and open the console at localhost.'));

function showLogin() {
  leave();
  fill(element('account'));
  // A page is a secure context if it came over HTTPS or from a loopback address.
  fill(main, isSecureContext ? loginForm() : loginRefusal());
  main.dataset.page = 'login';
  (main.querySelector('input') ?? main).focus();
}

let renewing = false;

// renewLogin asks for a login above an open dialog, so that the dialog keeps its text.
async function renewLogin() {
  if (renewing || !isSecureContext) return;
  renewing = true;
  const account = await ask({
    title: 'Log in', confirm: 'Log in',
    body: [note('Your login has ended. Log in to continue with what you have entered.'), loginFields()],
    submit: credentials => send('POST', '/login', credentials).then(() => get('/me')),
  });
  renewing = false;
  if (!account) return;
  showAccount(account);
  current.refresh();
}

// The regions of a page load separately, so one cause, such as a missing queue, fails several of them.
function hideRepeatedErrors() {
  const shown = new Set();
  for (const alert of [...main.querySelectorAll('[role=alert]:not(.heading *)'), ...main.querySelectorAll('.heading [role=alert]')]) {
    alert.hidden = shown.has(alert.textContent);
    shown.add(alert.textContent);
  }
}
new MutationObserver(hideRepeatedErrors).observe(main, { childList: true, subtree: true });

element('search').addEventListener('submit', event => {
  event.preventDefault();
  const { text } = formValues(event.target); // spaces can be part of a key
  const place = parseAddress(text.trim());
  event.target.reset();
  current.go(place ? withQuery('/trace', { ...place, text }) : withQuery('/search', { text }));
});

element('menu').addEventListener('click', event => showMenu(event.target.ariaExpanded !== 'true'));
document.querySelector('aside nav').addEventListener('click', () => showMenu(false));

addEventListener('keydown', event => {
  if (event.key !== '/' || event.target.matches('input, textarea, select')) return;
  event.preventDefault();
  element('search').elements.text.focus();
});

element('theme').value = document.documentElement.dataset.theme = localStorage.getItem('theme') ?? '';
element('theme').addEventListener('change', event => localStorage.setItem('theme', (document.documentElement.dataset.theme = event.target.value)));

addEventListener('broker-reachable', event => { element('offline').hidden = event.detail; });
addEventListener('login-required', () => (document.querySelector('dialog') ? renewLogin() : showLogin()));
addEventListener('hashchange', show);
show();
