"""Sets Django up for pytest. With pytest-django, use its fixtures `transactional_db` and `client` instead."""

import os
from collections.abc import Iterator

import django
import pytest
from django.test import Client, utils

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
django.setup()


@pytest.fixture
def client() -> Iterator[Client]:
    """A browser, with an empty database."""
    utils.setup_test_environment()
    databases = utils.setup_databases(verbosity=0, interactive=False)
    yield Client()
    utils.teardown_databases(databases, verbosity=0)
    utils.teardown_test_environment()
