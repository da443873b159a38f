"""Finds a task by the name in a message. Django has no registry of its own.

All backends share it: Django creates one for each thread, and using(backend=) sends a task to any alias.
"""

from __future__ import annotations  # Django's classes are generic only in its type stubs

import collections
import functools
import importlib
import sys
from typing import Any

from django import tasks
from django.apps import apps
from django.tasks.exceptions import InvalidTask
from django.utils.module_loading import autodiscover_modules

from ._task import Task

_declared: dict[str, tasks.Task[..., Any]] = {}  # by module path and by alias
_imported: dict[str, tasks.Task[..., Any]] = {}  # by the other names that they have in the modules with tasks

registered = collections.ChainMap(_declared, _imported)


def register(task: tasks.Task[..., Any]) -> None:
    """Keeps the first task of each function, which is the decorator's and not one from `using`."""
    names = task.module_path, *(task.aliases if isinstance(task, Task) else ())
    for name in names:
        if name in _declared and (other := _declared[name].module_path) != task.module_path:
            raise InvalidTask(f"both {other} and {task.module_path} have the name {name}")
    for name in names:
        _declared.setdefault(name, task)


@functools.cache
def discover(*modules: str) -> None:
    """Imports these modules and each app's `tasks`. A task that is imported into one also gets its name there."""
    autodiscover_modules("tasks")
    for module in modules:
        importlib.import_module(module)
    for module in sys.modules.keys() & {*modules, *(f"{app.name}.tasks" for app in apps.get_app_configs())}:
        for name, value in list(vars(sys.modules[module]).items()):
            if issubclass(type(value), tasks.Task):  # isinstance would evaluate Django's lazy objects
                register(value)  # one that is declared for another kind of backend has not passed validate_task
                _imported[f"{module}.{name}"] = _declared[value.module_path]
