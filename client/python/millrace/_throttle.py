"""Decides whether a job whose settlement a limit has refused waits or is snoozed."""

import math

# In seconds. The Go and TypeScript workers use the same values.
WAIT = 5.0  # how long jobs wait at a limit that accepts none of them
WAIT_EVERY = 30.0  # how often they do so while that lasts
MAX_WAIT = 20.0  # how long one job waits at a limit that accepts others
MIN_DELAY = 5.0
MAX_DELAY = 300.0
MEMORY = 60.0  # how long a stall is remembered after its last job was due again
LOG_EVERY = 10.0


class Throttle:
    """Waiting saves a run of the handler, but occupies a slot.

    All jobs of a worker share one wait, because with a wait for each, a few refused jobs would occupy the slots for
    ever. A stall lasts from a refusal until a repeated settlement is accepted.
    """

    def __init__(self) -> None:
        self._stalled_at = self._wait_from = self._forget_at = self._log_at = -math.inf

    def refused(self, now: float) -> None:
        if now >= self._forget_at:
            self._stalled_at = self._wait_from = now
        if now - self._wait_from >= WAIT_EVERY:
            self._wait_from = now
        self._forget_at = now + self.delay(now) + MEMORY

    def accepted(self) -> None:
        """Records that a settlement succeeded after a refusal."""
        self._forget_at = -math.inf

    def may_wait(self, first_refused_at: float, now: float) -> bool:
        return now - self._wait_from < WAIT and now - first_refused_at < MAX_WAIT

    def delay(self, now: float) -> float:
        """Returns how long to snooze a job. It is the age of the stall, so it doubles with each run of the job."""
        return min(max(now - self._stalled_at, MIN_DELAY), MAX_DELAY)

    def take_log_turn(self, now: float) -> bool:
        if now < self._log_at:
            return False
        self._log_at = now + LOG_EVERY
        return True
