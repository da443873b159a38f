"""One attempt to settle or extend several jobs, each with its own outcome."""

from collections.abc import Sequence
from typing import NamedTuple

from ._batch import item_error, itemized
from ._errors import MillraceError, unknown_outcome
from ._http import Request, RouteMissing, Transport
from ._outcome import Outcome
from ._types import Fields, present

Errors = list[MillraceError | None]


class Item(NamedTuple):
    receipt: str
    outcome: Outcome
    reclaim: bool  # take the job back if its lease has run out

    def encode(self) -> Fields:
        return present({"receipt": self.receipt, **self.outcome._asdict(), "reclaim": self.reclaim or None})


def settle(
    transport: Transport, queue_path: str, items: Sequence[Item], receive: Fields, timeout: float
) -> tuple[Errors, Fields]:
    """Returns the error of each item, and the response, which may hold the jobs that `receive` asks for."""
    body = {"items": [item.encode() for item in items], **receive}
    request = Request("POST", queue_path + "/settle", body, reserved=True, new_route=True)
    try:
        return _post(transport, request, len(items), timeout)
    except RouteMissing:
        return _settle_on_old_broker(transport, queue_path, items, timeout), {}


def _post(transport: Transport, request: Request, count: int, timeout: float) -> tuple[Errors, Fields]:
    node = transport.node
    try:
        answer = itemized(transport.exchange(request, timeout), count)
        results = answer["results"]
        errors = [None if results[i]["ok"] else item_error(results[i]) for i in range(count)]
    except RouteMissing:
        raise
    except MillraceError as error:
        return [error] * count, {}
    except Exception as error:  # such as a proxy's own 200; a drain waits until every item has an outcome
        transport.leave(node)
        return [unknown_outcome(f"the request failed with {error!r}")] * count, {}
    if "failed" in answer and any(error and error.retriable for error in errors):
        transport.leave(node)
    return errors, answer


def _settle_on_old_broker(transport: Transport, queue_path: str, items: Sequence[Item], timeout: float) -> Errors:
    """The old routes take one outcome for all receipts of a request."""
    groups: dict[Outcome, list[str]] = {}
    for receipt, outcome, _ in items:
        groups.setdefault(outcome._replace(result_error=None), []).append(receipt)
    by_receipt: dict[str, MillraceError | None] = {}
    for outcome, receipts in groups.items():
        body = {**outcome._asdict(), "action": None, "receipts": receipts}
        request = Request("POST", f"{queue_path}/{outcome.action}", body, reserved=True)
        errors, _ = _post(transport, request, len(receipts), timeout)
        by_receipt.update(zip(receipts, errors, strict=True))
        if errors[0] and errors[0].status == 0:  # without an answer, each further group could take a timeout too
            return [by_receipt.get(item.receipt, errors[0]) for item in items]
    return [by_receipt[item.receipt] for item in items]
