"""One attempt to settle or extend several jobs, each with its own outcome."""

from collections.abc import Sequence
from typing import NamedTuple

from ._errors import LIMIT_CODES, MillraceError, from_problem, unknown_outcome
from ._http import Request, Transport, parse
from ._outcome import ACK, MAX_REASON, Outcome
from ._types import Fields, cut, present, to_ascii_json

Errors = list[MillraceError | None]

INVALID_FLOW = {"BAD_REQUEST", "BAD_NAME", "TOO_LARGE", "SCHEMA_VIOLATION"}  # no further attempt can cure these


class Item(NamedTuple):
    receipt: str
    outcome: Outcome
    reclaim: bool  # take the job back if its lease has run out

    def json(self) -> str:
        fields = {"receipt": self.receipt, **self.outcome._asdict(), "flow": None, "reclaim": self.reclaim or None}
        text = to_ascii_json(present(fields))
        return f"{text[:-1]},{self.outcome.flow}}}" if self.outcome.flow else text


def refused_flow(error: MillraceError) -> Outcome:
    """Returns how to settle a job whose flow was refused. An ack without the flow would lose its steps."""
    reason = cut(f"the flow was refused: {error}", MAX_REASON)
    is_final = error.code in INVALID_FLOW or error._setting == "require_match"
    return Outcome("dead" if is_final else "nack", reason=reason)


def refused_result(outcome: Outcome, error: MillraceError) -> Outcome:
    """Returns the ack that replaces a refused one. It keeps the reason, unless that is what was refused."""
    if outcome.result is None and outcome.result_base64 is None:
        return ACK
    return Outcome("ack", result_error=cut(f"the result was refused: {error}", 256))


def settle(
    transport: Transport, queue_path: str, items: Sequence[Item], receive: Fields, timeout: float
) -> tuple[Errors, Fields]:
    """Returns the error of each item, and the response, which may hold the jobs that `receive` asks for."""
    members = [f'"items":[{",".join([item.json() for item in items])}]']
    if receive:
        members.append(to_ascii_json(receive)[1:-1])
    body = f"{{{','.join(members)}}}".encode()
    request = Request("POST", queue_path + "/settle", body, reserved=True)
    node = transport.node
    count = len(items)
    try:
        answer = parse(transport.send_once(request, timeout).body)
        results = answer["results"]
        errors = [None if results[i]["ok"] else from_problem(results[i]["error"]) for i in range(count)]
    except MillraceError as error:
        return [error] * count, {}
    except Exception as error:  # such as a proxy's own 200; a drain waits until every item has an outcome
        transport.leave(node)
        return [unknown_outcome(f"the request failed with {error!r}")] * count, {}
    if "failed" in answer and any(error and error.retriable and error.code not in LIMIT_CODES for error in errors):
        transport.leave(node)
    return errors, answer
