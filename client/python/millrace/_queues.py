"""What tasks and the Django backend share: the message, the queues and the results."""

import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypedDict, Unpack

from ._admin import ensure_topic
from ._client import Client, encode_settings, is_revision, revision_in_force
from ._declarations import is_complete, send_change, warn_of_kept
from ._durations import Duration, seconds
from ._errors import Dead, MillraceError, not_sent, says_exists
from ._flows import Step
from ._http import Request, parse, topic_path
from ._threads import log
from ._types import ID, Fields, Job, Key, Priority, Published, Status, timed_id, to_plain_json

Settings = Mapping[str, Duration | int | bool]

QUEUE = "workers"  # the broker's queue on each topic of tasks
TYPE_HEADER = "x-job-type"  # with latest, a call replaces only those of its key that have the same value here
DEFAULTS: Settings = {"retain": True, "max_attempts": 20, "backoff_min": 2, "backoff_max": "1h", "backoff_jitter": 20}
DEFAULT_LIMITS = 5, 20  # on attempts, of the broker and of tasks: the only ones that a call can raise
TEST_URL = "MILLRACE_TEST_URL"  # set by the pytest fixture; in the environment, so that it reaches worker processes


class TaskFailed(Exception):
    """The task is dead, cancelled, expired or filtered."""


class ResultUnavailable(ValueError):
    """The task has succeeded, but its result was not stored."""


class PublishOptions(TypedDict, total=False):
    key: Key
    id: ID
    delay: Duration
    priority: Priority
    ttl: Duration
    headers: Mapping[str, str | bytes]
    job_timeout: Duration
    max_attempts: int


class TaskCall(NamedTuple):
    task: str
    args: Sequence[object]
    kwargs: Mapping[str, object]
    more: Fields  # other fields of the message

    @staticmethod
    def decode(value: bytes) -> TaskCall:
        """No retry can repair a message, so a bad one raises Dead."""
        try:
            fields = {"args": [], "kwargs": {}, **json.loads(value)}
        except ValueError, TypeError, RecursionError:
            fields = {}
        match fields:
            case {"task": str(task), "args": list(args), "kwargs": dict(kwargs), **more}:
                return TaskCall(task, args, kwargs, more)
        raise Dead('the message is not JSON of the form {"task": "name", "args": [], "kwargs": {}}')

    def encode(self) -> str:
        return to_plain_json({"task": self.task, **self.more, "args": self.args, "kwargs": self.kwargs})

    def headers(self, options: PublishOptions) -> Mapping[str, str | bytes]:
        """Returns the headers of its message."""
        given = options.get("headers") or {}
        return given if options.get("key") is None else {TYPE_HEADER: self.task, **given}

    def step(self, topic: str | None, options: PublishOptions, prepare: Callable[[Job], None]) -> Step[Any]:
        """Returns the call as a step of a flow."""
        if options.get("id") is not None:
            raise ValueError("a step cannot have the option id; it is stored once without one")
        options = options | {"headers": {TYPE_HEADER: self.task, **(options.get("headers") or {})}}
        return Step(self.encode(), topic=topic, queue=QUEUE, _prepare=prepare, **options)

    def find[T](self, registered: Mapping[str, T]) -> T:
        """An unknown task fails like any other, so a worker with newer code can get the retry."""
        if self.task not in registered:
            raise LookupError(f"the task {self.task[:200]!r} is not registered in this process")
        return registered[self.task]


def checked_aliases(aliases: Sequence[str]) -> tuple[str, ...]:
    """A string would pass for a sequence of its characters."""
    if isinstance(aliases, str) or not all(isinstance(alias, str) for alias in aliases):
        raise TypeError("aliases must be a list of names")
    return tuple(aliases)


def attempt_limit(own: int, of_queue: int) -> int:
    """Returns the limit that the broker applies to a call. 0 means none, also in the arguments."""
    if own and (not of_queue or of_queue in DEFAULT_LIMITS):
        return own
    return min(own or of_queue, of_queue)


def refuse_capped_attempts(task: str, own: int | None, queue: str, settings: Mapping[str, Settings]) -> None:
    """`settings` are those in the code, by queue. A limit that is no number is refused where it is sent."""
    of_queue = str(settings.get(queue, {}).get("max_attempts"))
    if isinstance(own, int) and of_queue.isdecimal() and attempt_limit(own, int(of_queue)) < own:
        raise ValueError(
            f"the task {task} has max_attempts={own}, but its queue {queue!r} allows only {of_queue}: "
            "raise the queue's max_attempts, and give its other tasks a lower one"
        )


def with_defaults(settings: Settings, defaults: Settings) -> Settings:
    """Returns the settings of a new queue. A default limit of the backoff gives way to the other, if that is set."""
    merged = {**defaults, **settings}
    try:
        crossed = seconds(merged["backoff_min"]) > seconds(merged["backoff_max"])
    except KeyError, TypeError, ValueError:  # the broker judges what cannot be compared here
        return merged
    if crossed and "backoff_max" not in settings:
        merged["backoff_max"] = merged["backoff_min"]
    elif crossed and "backoff_min" not in settings:
        merged["backoff_min"] = merged["backoff_max"]
    return merged


def new_id() -> str:
    """Its mark tells the broker that it names one job."""
    return timed_id("86d7")


def result_of(status: Status) -> Any:
    """Returns the result of a task that has ended. None is stored as null, so a missing result is a lost one."""
    if status.filtered:
        raise TaskFailed("the task did not run, because it did not match the filter of its queue")
    if status.state != "acked":
        raise TaskFailed(f"the task is {status.state}: {status.error or ''}".removesuffix(": "))
    if status.result is None:
        raise ResultUnavailable(f"the task succeeded, but {status.result_error or 'its result was not stored'}")
    return json.loads(status.result)


def result_of_part(part: Status, task: str, is_other_task: bool) -> Any:
    """A part whose type names no task passes: an application can set its own type, and release 0.6.0 stored none.

    So does a part that has continued, because its result may come from this task.
    """
    if is_other_task and not part.chained:
        raise TypeError(f"the part called {part.type}, not {task}; select the parts by their `type`")
    return result_of(part)


class Queues:
    def __init__(
        self,
        client: Client,
        prefix: str,
        settings: Mapping[str, Settings],
        defaults: Settings,
        topic_settings: Mapping[str, Settings],
        revision: int | None = None,
        complete: bool = False,
    ) -> None:
        if revision is not None and not is_revision(revision):  # enqueue would store jobs without a queue
            raise ValueError(f"revision must be a whole number from 1 to 2^53, not {revision!r}")
        self.revision = revision
        self._complete = complete or revision is not None
        self._client = client
        self._test_clients: dict[str, Client] = {}  # by URL
        self._prefix = prefix
        self._settings = settings
        self._defaults = defaults
        self._topic_ids: dict[str, str | None] = {}  # of the queues that need no creating
        self._topic_settings = topic_settings
        self._topics_to_create = set(topic_settings)

    @property
    def client(self) -> Client:
        """A test must not reach the broker that the application is configured for."""
        url = os.environ.get(TEST_URL)
        if not url:
            return self._client
        if url not in self._test_clients:
            self._test_clients[url] = Client(url, token="", hook=self._client._hook)
        return self._test_clients[url]

    def topic(self, queue: str) -> str:
        return f"{self._prefix}.{queue}"

    def enqueue(self, queue: str, call: TaskCall, **options: Unpack[PublishOptions]) -> Published:
        value = call.encode()
        if queue in self._topics_to_create:  # the publish would create it with the broker's defaults
            self._create_topic(queue)
        options.setdefault("id", new_id())
        options["headers"] = call.headers(options)
        published = self.client.publish(self.topic(queue), value, **options)
        if self._topic_ids.get(queue, "") == published.topic_id:
            return published
        # Only a queue gives the job a status and spares it from retention, and no worker may have started yet.
        try:
            self._create(queue)
        except MillraceError as error:  # the job is stored, so the caller must not repeat it
            if error.code != "DENIED":
                log.warning("cannot create the queue of %s: %s", self.topic(queue), error)
            if error.retriable:
                return published
        self._topic_ids[queue] = published.topic_id
        return published

    def prepare_step(self, queue: str, parent: Job) -> None:
        """The broker refuses a step whose queue is missing, and no worker of that queue may have started yet."""
        if self.topic(queue) == parent.topic or queue in self._topic_ids:
            return
        if queue in self._topics_to_create:
            self._create_topic(queue)
        try:
            self._create(queue)
        except MillraceError as error:
            if error.code != "DENIED":  # it may exist all the same
                raise
        self._topic_ids[queue] = None

    def prepare(self, queue: str) -> None:
        """Applies the settings in the code. The defaults undo an operator's change only if those are complete."""
        topic_differs = queue in self._topic_settings and not self._create_topic(queue)
        if topic_differs:
            self._alter_topic(queue)
        self._create(queue)
        if self._topic_is_complete(queue) and not topic_differs:  # it exists now, also if the code has no settings
            self._alter_topic(queue)
        self._alter(queue)

    def _topic_is_complete(self, queue: str) -> bool:
        return is_complete(self._topic_settings.get(queue, {}), self._complete)

    def _alter(self, queue: str) -> None:
        settings = self._numbered(self._settings.get(queue, {}))
        complete = is_complete(settings, self._complete)
        path = topic_path(self.topic(queue), "queues", QUEUE)
        repeats = self._repeats_revision(path, settings)
        if complete and not repeats:  # the defaults of tasks differ from the broker's
            settings = with_defaults(settings, self._defaults)
        if not settings:
            return
        answer = send_change(self.client._session().http, path, {"settings": encode_settings(settings)}, complete)
        subject = f"the queue of {self.topic(queue)}"
        self._warn_if_outdated(subject, settings, answer)
        if repeats:  # the broker lists the defaults of tasks too, which the request has not named
            kept = [setting for setting in answer.get("kept", ()) if setting.partition("=")[0] not in self._defaults]
            answer = {**answer, "kept": kept}
        if complete:
            warn_of_kept(subject, answer)

    def _repeats_revision(self, path: str, declared: Settings) -> bool:
        """A declaration with the revision in force resets nothing, so that a restart keeps an operator's changes."""
        if "revision" not in declared:
            return False
        in_force = revision_in_force(parse(self.client._session().http.send(Request("GET", path)).body))
        return str(declared["revision"]) == str(in_force)

    def _numbered(self, settings: Settings) -> Settings:
        """Adds the application's revision to settings in the code."""
        return settings if self.revision is None else {"revision": self.revision, **settings}

    @staticmethod
    def _warn_if_outdated(subject: str, declared: Settings, answer: Fields) -> None:
        revision = declared.get("revision")
        if isinstance(revision, int) and revision < (in_force := revision_in_force(answer)):
            log.warning("%s keeps its settings, because revision %d is newer than %d", subject, in_force, revision)

    def _create_topic(self, queue: str) -> bool:
        """Returns whether the topic is known to have the settings in the code, or newer ones."""
        settings = self._numbered(self._topic_settings[queue])
        body = {"name": self.topic(queue), "settings": encode_settings(settings), "if_missing": True}
        try:
            answer = parse(self.client._session().http.send(Request("POST", "/v1/topics", body)).body)
            self._warn_if_outdated(f"the topic {self.topic(queue)}", settings, answer)
            matches = True
        except MillraceError as error:
            matches = False
            if not says_exists(error) and error.code != "DENIED":
                if error.retriable:  # whatever became of the topic, the caller's job is not stored
                    raise not_sent(f"creating {self.topic(queue)} failed: {error}") from error
                raise
        self._topics_to_create.discard(queue)
        return matches

    def _alter_topic(self, queue: str) -> None:
        """Raises if the topic does not get the settings in the code, apart from its partitions and its revision."""
        topic, complete = self.topic(queue), self._topic_is_complete(queue)
        settings = self._numbered(self._topic_settings.get(queue, {}))
        http = self.client._session().http
        try:
            answer = send_change(http, topic_path(topic), {"settings": encode_settings(settings)}, complete)
        except MillraceError as error:
            denied = error.code == "DENIED"
            if denied and queue not in self._topic_settings:  # the topic is left to its operator
                return
            # A topic may refuse another number of partitions, and few workers have the right to store a revision.
            optional = ("partitions", "revision") if denied else ("partitions",)
            required = {name: value for name, value in settings.items() if name not in optional}
            if error.retriable or required == settings:
                raise
            partitions = ensure_topic(http, topic, encode_settings(required), complete).partitions
            if str(settings.get("partitions", partitions)) != str(partitions):
                log.warning("the topic %s keeps its %d partitions: %s", topic, partitions, error)
            return
        if warning := answer.get("warning"):
            log.warning("the topic %s: %s", topic, warning)
        if complete:
            warn_of_kept(f"the topic {topic}", answer)

    def _create(self, queue: str) -> None:
        settings = with_defaults(self._numbered(self._settings.get(queue, {})), self._defaults)
        body = {"name": QUEUE, "settings": encode_settings(settings)}
        try:
            self.client._session().http.send(Request("POST", topic_path(self.topic(queue), "queues"), body))
        except MillraceError as error:
            if not says_exists(error):
                raise
