import argparse
import functools

from django.core.management.base import BaseCommand, CommandParser

from ...._command import add_arguments, serve
from ...._worker import default_name
from ..._execute import load, run, set_up_process
from ..._task import schedules


class Command(BaseCommand):
    help = "Runs tasks until SIGTERM or SIGINT."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--backend", default="default", help="an alias in the setting TASKS")
        add_arguments(parser)

    def handle(self, *_: object, **options: object) -> None:
        args = argparse.Namespace(**options)
        backend = load(args.backend)
        declared = schedules[args.backend]
        in_use = {task.queue_name for task in backend._tasks().values() if task.backend == args.backend}
        names = backend.queues or in_use | declared.by_queue.keys()
        handler = functools.partial(run, args.backend, default_name())
        serve(backend._queues, names, declared, handler, functools.partial(set_up_process, args.backend), args)
