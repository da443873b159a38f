"""The reasons that a worker records."""

import unittest
from unittest import mock

from millrace import Dead
from millrace._outcome import MAX_REASON, raised


class Reasons(unittest.TestCase):
    def test_a_long_traceback_keeps_its_exception(self) -> None:
        heading = "Traceback (most recent call last):"
        text = heading + '\n  File "é.py", line 7, in pay' * 60 + "\nKeyError: 'total'"
        with self.assertLogs("millrace"):
            reason = raised(mock.MagicMock(), Dead(text)).reason or ""
        self.assertLessEqual(len(reason.encode()), MAX_REASON)
        self.assertTrue(reason.startswith(heading) and reason.endswith("\nKeyError: 'total'"), reason)
