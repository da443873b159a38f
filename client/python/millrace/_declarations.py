"""What declarations of queues and topics share. The broker decides which settings return to their defaults."""

from collections.abc import Mapping

from ._http import Request, Transport, parse
from ._threads import log
from ._types import Fields


def is_complete(settings: Mapping[str, object], complete: bool) -> bool:
    """A revision stands for a whole definition."""
    return complete or "revision" in settings


def send_change(http: Transport, path: str, body: Fields, complete: bool) -> Fields:
    """Changes an existing queue or topic, and returns the answer."""
    request = Request("PATCH", path, {**body, "complete": complete})
    return parse(http.send(request).body) or {}


def warn_of_kept(subject: str, answer: Fields) -> None:
    """Logs the settings that stay although a complete declaration does not name them."""
    if kept := " ".join(answer.get("kept", ())):
        reason = "the revision is not new or resetting them could remove or move messages"
        log.warning("%s: these settings stay, because %s: %s", subject, reason, kept)
